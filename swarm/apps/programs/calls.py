"""The program's own calls, and the receivers of their outcomes."""

from __future__ import annotations

import collections
import contextlib
import functools
import math
import sys
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import CancelledError, Future
from typing import TYPE_CHECKING, Any, Final

import attrs

from swarm.apps.functions.pool import unread
from swarm.apps.functions.pool.futures import CallFuture, fail, force_cancel, mark_running, succeed
from swarm.apps.programs.guest.own import Chunk, Invocation
from swarm.apps.programs.pickles.globals import Globals
from swarm.apps.programs.pickles.parts import CallPickler, Part
from swarm.apps.programs.pickles.reducers import Reductions
from swarm.apps.programs.resuming.runs import Attempt
from swarm.errors import GapError

if TYPE_CHECKING:
    from swarm.apps.programs.job.shipment import Shipment


@attrs.define(kw_only=True)
class Series:
    """One ``map``, or one run of joblib's ``Parallel``.

    Attributes:
        has_chunksize: The program has chosen the size of its chunks, so each is one task.
        is_frozen: None of the program's code runs between its chunks.
        has_chunks: If false, calls are submitted together only to save time, and each is a chunk by itself.
        may_wait: The program cannot tell if its submission waits for earlier calls.
        count: The number of calls that have been submitted.
        costs_s: The time that preparing one has taken, in each of the last pieces.
        is_divisible: All checks so far have found its calls' shared objects unchanged. It is None before the first.
        shared: The chunk that is being submitted, if its calls share objects.
        key: Identifies it. A lone call has None.
    """

    has_chunksize: bool = False
    is_frozen: bool = False
    has_chunks: bool = True
    may_wait: bool = False
    count: int = 0
    costs_s: collections.deque[float] = attrs.field(factory=lambda: collections.deque(maxlen=2))
    is_divisible: bool | None = None
    shared: SharedChunk | None = None
    pickler: CallPickler | None = None
    key: object = attrs.field(factory=object)

    def end_chunk(self) -> None:
        self.shared = None
        if self.pickler is not None:
            self.pickler.end_chunk()
            if not self.is_frozen:
                self.pickler.forget()


@attrs.define(eq=False)
class SharedChunk:
    """A chunk whose calls share a mutable object, so that each may depend on those before it.

    Each of its groups starts with new copies of the shared objects. That is right if the earlier groups have left
    theirs unchanged, so its calls are delivered in order. The own lane runs only the next ones, and after a change goes
    on to the end of the chunk. Workers may run later ones in advance.

    Attributes:
        parts: The function and the shared objects.
        items: The pickle of ``Chunk.items``, which refers to those.
        size: The number of calls.
        is_starred: See ``Chunk``. It is None if each item has its own function.
        is_opaque: A digest may miss changes to the objects.
        is_metered: Each call is a task, unless it changes the objects.
        originals: The calls, if loky pickles them.
        pending: The calls that have not finished, in order.
        held: The functions that deliver those whose outcomes have arrived.
        changed_at: The offset of the first call of a group that has changed the objects, and whose results count.
        superseded_at: The offset from which the own lane has delivered the values together with an earlier group.
        failed_at: The offset of the first call that has failed. No later one runs.
        exposed_until: The offset after the last call that a worker which is not isolated has got.
    """

    series: Series
    parts: Sequence[Part]
    items: Part
    size: int
    is_starred: bool | None
    is_opaque: bool
    is_metered: bool = False
    originals: Sequence[Invocation] = ()
    changed_at: int = sys.maxsize
    superseded_at: int = sys.maxsize
    failed_at: int = sys.maxsize
    exposed_until: int = 0
    pending: collections.deque[Call] = attrs.field(factory=collections.deque)
    held: dict[Call, Callable[[], None]] = attrs.field(factory=dict)

    @property
    def is_divisible(self) -> bool | None:
        return False if self.is_opaque else self.series.is_divisible

    def record(self, is_unchanged: bool | None) -> None:
        """Note a group's verdict, if it has one."""
        if is_unchanged is not None and self.series.is_divisible is not False:
            self.series.is_divisible = is_unchanged

    def accept(self, start: int, count: int, is_unchanged: bool | None) -> bool:
        """Return whether the results of consecutive calls may count, provided that those before them change nothing."""
        if is_unchanged and not self.is_opaque:
            return True
        if start + count == self.size:
            self.changed_at = min(self.changed_at, start)
        return start + count == self.size

    def remove(self, call: Call, *, is_success: bool) -> None:
        """Note that a call has finished."""
        if not is_success:
            self.failed_at = min(self.failed_at, call.offset)
        self.pending.remove(call)

    def release(self) -> None:
        """Deliver the held calls whose turn has come. Several threads may do this at once."""
        with contextlib.suppress(IndexError):  # no call is left
            while deliver := self.held.pop(self.pending[0], None):
                deliver()


@attrs.frozen(eq=False)
class Context:
    """What the calls of a group have in common.

    Attributes:
        name: That of their function.
        function: Its pickle, or None if the calls are not prepared.
        globals: The program's globals.
        fingerprint: The digest of everything but the arguments and files on which the results depend.
        shipment: What a job's workers need, once that has been sent.
    """

    name: str
    function: Part | None
    globals: Globals
    fingerprint: bytes = b""
    shipment: Shipment | None = None


class Receiver:
    """The destination of the outcomes of some calls.

    Attributes:
        finish: Gets each call's index, whether it has succeeded, and its value or exception.
        wanted: Calls from this index on are cancelled, unless they count as running.
    """

    def __init__(self, finish: Callable[[int, bool, Any], None]) -> None:
        self.finish: Final = finish
        self.wanted = math.inf

    def finish_many(self, first_index: int, values: Sequence[Any]) -> None:
        """Finish consecutive calls that have succeeded."""
        for index, value in enumerate(values, first_index):
            self.finish(index, True, value)

    def wants(self, index: int) -> bool:
        return index < self.wanted

    def start(self) -> None:
        """Note that a call can no longer be cancelled by itself."""

    def withdraw(self) -> None:
        self.wanted = 0

    def cancel(self, index: int) -> None:
        self.finish(index, False, CancelledError())


class FutureReceiver(Receiver):
    """The receiver of one call that has a future.

    Args:
        on_cancelled: Called if that is cancelled.
        on_outcome: Called before the program can see the outcome.
    """

    def __init__(self, on_cancelled: Callable[[], None], on_outcome: Callable[[], None] | None = None) -> None:
        self.future: Final[CallFuture[Any]] = CallFuture()
        finish = functools.partial(finish_future, self.future)
        super().__init__(finish if on_outcome is None else functools.partial(_announce, on_outcome, finish))
        self.future.add_done_callback(functools.partial(_report_cancellation, on_cancelled))

    def wants(self, _index: int) -> bool:
        return not self.future.cancelled()

    def start(self) -> None:
        mark_running(self.future)

    def withdraw(self) -> None:
        self.future.cancel()

    def cancel(self, _index: int) -> None:
        force_cancel(self.future)


class ChunkReceiver(Receiver):
    """A receiver that reports a list of values or the first exception, after which the other calls need not run."""

    def __init__(self, size: int, report: Callable[[bool, Any], None]) -> None:
        super().__init__(self._add)
        self._report = report
        self._values: list[Any] = [None] * size
        self._left = size
        self._lock: Final = threading.Lock()

    def finish_many(self, first_index: int, values: Sequence[Any]) -> None:
        self._store(first_index, values, is_success=True)

    def _add(self, index: int, is_success: bool, value: object) -> None:
        self._store(index, (value,), is_success=is_success)

    def _store(self, index: int, values: Sequence[Any], *, is_success: bool) -> None:
        with self._lock:
            self._values[index : index + len(values)] = values
            if not is_success:
                self.wanted = min(self.wanted, index)
            self._left -= len(values)
            if self._left:
                return
        if self.wanted == math.inf:
            self._report(True, self._values)
        else:
            self._report(False, self._values[int(self.wanted)])
        del self._values, self._report  # this object is in a cycle


@attrs.define(eq=False)
class Call:
    """One *prepared* call of the program's function, or several that are not prepared.

    A prepared call has its own pickle and key, so that any lane can run it, and a later run can reuse its result.
    Other calls are pickled together, as by a standard pool, and run on the own lane.

    Attributes:
        parts: Its large arguments.
        data: The pickle of its arguments, which refers to its function's part and to ``parts``.
        summary: The text of its arguments, or None if they are plain.
        index: Its index for ``receiver``.
        chunk: Calls with the same number would share one copy of their function in a standard pool.
        is_fixed: Its group is its chunk.
        is_alone: It is never grouped.
        size_bytes: The memory that its pickles took when it was submitted.
        map_key: The key of its series.
        key: It is equal for calls that differ only in the files that they see.
        state: The digests of what it finds in its process. See ``Inheritance``.
        id: It is the same in a resumed run.
        position: That of its files in their history.
        attempts: Its valid tasks in earlier runs, the best first.
        count: The number of the program's calls.
        is_staying: Only the own lane may run it.
        original: Its objects, if loky pickles them.
        copied: The indexes of those ``parts`` that it must not share with the call before it.
        shared: Its chunk, if that shares objects.
        offset: Its index in its chunk.
        reductions: Those of its ``original``.
        submitted_ns: It must see the files that were written before this time.
    """

    context: Context
    parts: tuple[Part, ...]
    data: bytes
    summary: str | None
    receiver: Receiver
    index: int
    chunk: int
    is_fixed: bool
    is_alone: bool
    size_bytes: int
    map_key: object
    key: bytes = b""
    state: bytes = b""
    id: int = 0
    position: int = 0
    attempts: Sequence[Attempt] = ()
    count: int = 1
    is_staying: bool = False
    original: Invocation | Chunk | None = None
    copied: tuple[int, ...] = ()
    shared: SharedChunk | None = None
    offset: int = 0
    reductions: Reductions | None = None
    submitted_ns: int = attrs.field(factory=time.monotonic_ns)

    @property
    def is_prepared(self) -> bool:
        return self.context.function is not None

    @property
    def is_wanted(self) -> bool:
        if self.shared is not None and self.offset >= min(self.shared.superseded_at, self.shared.failed_at):
            return False
        return self.receiver.wants(self.index)

    @property
    def is_next(self) -> bool:
        """Whether all calls have finished on whose shared objects this unfinished one depends."""
        return self.shared is None or self.shared.pending[0] is self

    @property
    def repeated(self) -> int:
        """The number of finished calls that must run again before this one, to restore the objects that they share."""
        return 0 if self.shared is None else max(0, self.offset - self.shared.changed_at)

    def finish(self, is_success: bool, value: Any) -> None:
        """Pass on a value or an exception. Calls that are not prepared have a list of values."""
        if is_success and not self.is_prepared:
            self.receiver.finish_many(self.index, value)
            return
        if not is_success and isinstance(value, GapError):
            value = unread.watch(value, self.context.name, self.submitted_ns)
        for index in self._list_indexes():
            self.receiver.finish(index, is_success, value)

    def cancel(self) -> None:
        for index in self._list_indexes():
            self.receiver.cancel(index)

    def _list_indexes(self) -> range:
        is_superseded = self.shared is not None and self.offset >= self.shared.superseded_at
        return range(0) if is_superseded else range(self.index, self.index + self.count)


def add_cause(error: Exception, cause: BaseException | None) -> Exception:
    """Do what ``raise error from cause`` does, for an error that is delivered instead of raised."""
    error.__cause__ = cause
    return error


def finish_future(future: CallFuture[Any], _index: int, is_success: bool, value: Any) -> None:
    if is_success:
        succeed(future, value)
    else:
        fail(future, value)


def _announce(on_outcome: Callable[[], None], finish: Callable[..., None], *outcome: object) -> None:
    on_outcome()
    finish(*outcome)


def _report_cancellation(on_cancelled: Callable[[], None], future: Future[Any]) -> None:
    if future.cancelled():
        future.set_running_or_notify_cancel()  # wakes wait() and as_completed()
        on_cancelled()


def index_parts(function: Part, calls: Sequence[Call]) -> tuple[list[Part], list[tuple[int, list[int], bytes]]]:
    """Return the distinct parts of some calls, and the arguments of ``CallReader.load`` for each call."""
    positions = {function: 0}
    rows = [
        (call.chunk, [positions.setdefault(part, len(positions)) for part in call.parts], call.data) for call in calls
    ]
    for call, (_, row, _) in zip(calls, rows, strict=True):
        for index in call.copied:
            row[index] -= len(positions)  # a negative index asks for a copy of the same part
    return list(positions), rows
