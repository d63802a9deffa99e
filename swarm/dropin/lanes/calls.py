"""The program's own calls, and the receivers of their outcomes."""

from __future__ import annotations

import functools
import math
import pickle
import threading
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import CancelledError, Future
from typing import Any, Final

import attrs

from swarm.content.call_text import summarize_arguments
from swarm.content.call_values import InputFile
from swarm.content.dropin_format import add_format
from swarm.dropin.lanes.routes import PickledRoute
from swarm.dropin.pickles.parts import CallPickler, Part
from swarm.dropin.resuming.records import TaskKey
from swarm.dropin.resuming.runs import Attempt
from swarm.functions.definitions import Definition
from swarm.pool.calls import Draft
from swarm.pool.futures import CallFuture, fail, force_cancel, mark_running, succeed

__all__: list[str] = []

#: A function, its arguments and its keyword arguments.
Invocation = tuple[Callable[..., Any], Sequence[Any], Mapping[str, Any]]


@attrs.define(kw_only=True)
class Series:
    """One ``map``, or one run of joblib's ``Parallel``.

    Attributes:
        has_chunksize: The program has chosen the size of its chunks, so each is one task.
        is_frozen: None of the program's code runs between its chunks.
        has_chunks: If false, calls are submitted together only to save time, and each is a chunk by itself.
        scope: Returns the context manager within which each call runs.
        count: The number of calls that have been submitted.
        key: Identifies it. A lone call has None.
    """

    has_chunksize: bool = False
    is_frozen: bool = False
    has_chunks: bool = True
    scope: object = None
    count: int = 0
    pickler: CallPickler | None = None
    key: object = attrs.field(factory=object)


@attrs.frozen(kw_only=True, eq=False)
class Context:
    """What the calls of a group have in common. See ``runner.run``."""

    definition: Definition
    route: PickledRoute
    function: Part
    state: int
    layers: tuple[Part, ...]
    updates: tuple[bytes | InputFile, ...]
    own_modules: tuple[str, ...] | None
    initializer: Context | None
    max_calls_per_child: int | None
    #: The digest of everything but the arguments and files on which the results depend.
    fingerprint: bytes
    witness: tuple[bytes, int] | None


class Receiver:
    """The destination of the outcomes of some calls.

    Attributes:
        finish: Gets each call's index, whether it has succeeded, and its value or exception.
        wanted: Calls from this index on are cancelled, unless they count as running.
    """

    def __init__(self, finish: Callable[[int, bool, Any], None]) -> None:
        self.finish: Final = finish
        self.wanted = math.inf

    def wants(self, index: int) -> bool:
        return index < self.wanted

    def start(self) -> None:
        """Note that a call can no longer be cancelled by itself."""

    def withdraw(self) -> None:
        self.wanted = 0

    def cancel(self, index: int) -> None:
        self.finish(index, False, CancelledError())


class FutureReceiver(Receiver):
    """The receiver of one call that has a future. ``on_cancelled`` is called if that is cancelled."""

    def __init__(self, on_cancelled: Callable[[], None]) -> None:
        self.future: Final[CallFuture[Any]] = CallFuture()
        super().__init__(functools.partial(finish_future, self.future))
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

    def _add(self, index: int, is_success: bool, value: object) -> None:
        with self._lock:
            self._values[index] = value
            if not is_success:
                self.wanted = min(self.wanted, index)
            self._left -= 1
            if self._left:
                return
        if self.wanted == math.inf:
            self._report(True, self._values)
        else:
            self._report(False, self._values[int(self.wanted)])
        del self._values, self._report  # this object is in a cycle


@attrs.define(eq=False)
class Call:
    """One call of the program's function.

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
        id: It is the same in a resumed run.
        position: That of its files in their history.
        attempts: Its valid tasks in earlier runs, the best first.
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
    id: int = 0
    position: int = 0
    attempts: Sequence[Attempt] = ()

    @property
    def is_wanted(self) -> bool:
        return self.receiver.wants(self.index)


def finish_future(future: CallFuture[Any], _index: int, is_success: bool, value: Any) -> None:
    if is_success:
        succeed(future, value)
    else:
        fail(future, value)


def _report_cancellation(on_cancelled: Callable[[], None], future: Future[Any]) -> None:
    if future.cancelled():
        future.set_running_or_notify_cancel()  # wakes wait() and as_completed()
        on_cancelled()


def draft_group(context: Context, calls: Sequence[Call], limit_s: float | None, task: TaskKey = ("", 0)) -> Draft:
    """Return the task for some calls. Without any, it calls the function once, without arguments."""
    positions = {context.function: 0}
    rows = [
        (call.chunk, [positions.setdefault(part, len(positions)) for part in call.parts], call.data) for call in calls
    ]
    route = context.route.refresh()
    data = add_format(pickle.dumps(rows or [(0, [], pickle.dumps(((), {})))]))
    sources = [part.source for part in positions]
    layers = tuple(layer.source for layer in context.layers)
    args = (sources, data, context.state, layers, context.own_modules, route.may_pickle, limit_s)
    options: dict[str, object] = {}
    if context.updates:
        options["updates"] = context.updates
    if context.witness is not None:
        options["witnessed"] = (*context.witness, *task)
    return Draft(
        definition=context.definition,
        route=route,
        arguments=route.encode_arguments(args, options),
        initializer=None if context.initializer is None else draft_group(context.initializer, [], None),
        max_calls_per_child=context.max_calls_per_child,
        summary=_summarize(calls) if calls else None,
    )


def _summarize(calls: Sequence[Call]) -> str:
    first = calls[0].summary or summarize_arguments(*pickle.loads(calls[0].data))  # noqa: S301 -- this process made it
    return f"{first} and {len(calls) - 1:,} more" if len(calls) > 1 else first
