"""The calls of one ``Pool.map``: their division into tasks, and their outcomes.

Short calls wait here, so that each group's size can follow from the results so far. ``docs/reference/groups.md`` has
the rules.
"""

from __future__ import annotations

import itertools
import math
import os
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import BrokenExecutor, Future
from functools import partial
from typing import Any, Final, NamedTuple

import attrs

from swarm.apps.functions.pace import Pace
from swarm.apps.functions.pool.calls import CallBuilder, Draft, PendingCall, join_drafts
from swarm.apps.functions.pool.dispatcher import CHECK_INTERVAL_S, MAX_UNSENT_BYTES, Dispatcher
from swarm.apps.functions.pool.futures import CallFuture, succeed
from swarm.apps.functions.pool.waiting import limit_wait
from swarm.client.results import Result
from swarm.content.calls import MAX_INLINE_BYTES
from swarm.content.serialization.codec import Encoded
from swarm.model import Cid, Status, TaskId

#: A map has this many tasks at the root, or ``_TASKS_PER_PROCESS`` for each process if that is more.
MIN_TASKS: Final = 16
_TASKS_PER_PROCESS: Final = 3
#: Workers may take this long to install packages or load a model. The calls may be short, so few are sent meanwhile.
_MAX_START_S: Final = 300.0
_MAX_STARTING_TASKS: Final = 512
_MAX_ARGUMENT_BYTES: Final = 250_000
#: After this many checks, a pool that detaches replaces its running groups with single calls.
_MAX_DETACHING_CHECKS: Final = 3


class Waiting(NamedTuple):
    """A call that has no task."""

    number: int
    arguments: Encoded
    failed_attempts: int = 0


class Feed:
    """The sender and collector of a map's calls. It is thread-safe.

    A call's outcome is its value, or a finished ``CallFuture``.

    Args:
        draft: The first call. The others differ only in their arguments.
        stream: Downloads a file that a call has returned.
        on_finished: Gets the number of calls that have just finished, apart from cancelled ones.

    Attributes:
        future: It stands for the waiting calls, so it is cancelled or fails if they are or do.
    """

    def __init__(
        self,
        dispatcher: Dispatcher,
        calls: CallBuilder,
        draft: Draft,
        stream: Callable[[Cid], Iterator[bytes]],
        on_finished: Callable[[int], object],
    ) -> None:
        self.future: Final[CallFuture[None]] = CallFuture()
        self._dispatcher: Final = dispatcher
        self._calls: Final = calls
        self._draft: Final = attrs.evolve(draft, arguments=Encoded(data=b"", is_binary=False))
        self._stream: Final = stream
        self._on_finished: Final = on_finished
        self._pid: Final = os.getpid()
        self._started_at: Final = time.monotonic()
        #: Guards the following attributes, and wakes the reader. The garbage collector may call ``abandon`` in any
        #: thread, so a lock of its own could deadlock with the dispatcher's.
        self._changed: Final = threading.Condition(dispatcher.lock)
        self._waiting: Final[deque[Waiting]] = deque()
        self._waiting_bytes = 0
        #: The unfinished tasks, and the calls of those that are automatic groups.
        self._tasks: Final[dict[int, PendingCall]] = {}
        self._groups: Final[dict[int, list[Waiting]]] = {}
        #: The earlier tasks that have had the number of a call that was sent again.
        self._replaced: Final[dict[int, tuple[TaskId, ...]]] = {}
        #: None once nothing can read them.
        self._outcomes: dict[int, object] | None = {}
        self._is_abandoned = False
        self._is_held = False
        self._pace: Final = Pace()
        self._processes = 1
        self._round_trip_s = 0.0
        self._counted_at = -math.inf
        self._max_tasks = MIN_TASKS
        self._last_size = 1
        self._detaching_checks: int | None = None
        self.future.add_done_callback(self._end_waiting)

    def add(self, arguments: Encoded) -> int:
        """Add a call that may join an automatic group, and return its number."""
        if len(arguments.data) > MAX_INLINE_BYTES or self._waiting_bytes > MAX_UNSENT_BYTES:
            return self.add_task([arguments])[0]
        self._dispatcher.check_open()
        number = self._calls.reserve_numbers(1)
        with self._changed:
            if not self._is_held:
                self._dispatcher.hold(self)
                self._is_held = True
            self._waiting.append(Waiting(number, arguments))
            self._waiting_bytes += len(arguments.data)
            if len(self._tasks) < self._max_tasks or self.future.done():
                self._send_waiting()
        return number

    def add_task(self, arguments: Sequence[Encoded]) -> range:
        """Send a single call or a chunk, and return the numbers of its calls."""
        draft = join_drafts(self._draft, arguments)
        call = self._build(draft, self._calls.reserve_numbers(len(arguments)))
        self._dispatcher.add(call, wait_s=limit_wait(None))
        return range(call.number, call.number + len(arguments))

    def wait(self, number: int, deadline: float | None) -> None:
        """Wait until a call has finished, or raise ``TimeoutError``."""
        outcomes = self._outcomes
        if outcomes is None or number in outcomes:
            return
        if os.getpid() != self._pid:
            raise BrokenExecutor("this map belongs to the process that forked this one")
        with self._changed:
            timeout_s = None if deadline is None else deadline - time.monotonic()
            if not self._changed.wait_for(lambda: number in outcomes, timeout_s):
                raise TimeoutError

    def take(self, number: int) -> object:
        """Remove and return the outcome of a finished call."""
        assert self._outcomes is not None  # noqa: S101 -- its reader is alive
        return self._outcomes.pop(number)

    def take_finished(self, *, waits: bool) -> dict[int, object]:
        """Remove and return the outcomes of all finished calls. With ``waits``, there is at least one."""
        with self._changed:
            self._changed.wait_for(lambda: self._outcomes or not waits)
            outcomes, self._outcomes = self._outcomes or {}, {}
        return outcomes

    def discard_outcomes(self) -> None:
        """Keep no outcomes, but let the calls run. A finalizer may call this at any time."""
        self._outcomes = None

    def abandon(self) -> None:
        """Cancel the unfinished calls. No failure is reported as unread."""
        if os.getpid() != self._pid:
            return
        with self._changed:
            self._is_abandoned = True
            outcomes, self._outcomes = self._outcomes or {}, None
            tasks = list(self._tasks.values())
        _mark_read(outcomes.values())
        self.future.cancel()
        for call in reversed(tasks):  # cancelling the oldest call would let the next one start
            call.future.cancel()

    def poll(self) -> None:
        """Send more calls if they do not form groups, so that the root soon has all of them."""
        self._count_processes()
        with self._changed:
            is_starting = not self._pace.call_s and time.monotonic() < self._started_at + _MAX_START_S
            is_limited = is_starting and self._max_tasks >= _MAX_STARTING_TASKS
            if self._last_size == 1 and self._waiting and not is_limited:
                self._max_tasks *= 2
            self._send_waiting()
            if self._detaching_checks is None:
                return
            self._detaching_checks += 1
            groups = [self._tasks[number] for number in self._groups]
        if self._detaching_checks >= _MAX_DETACHING_CHECKS:
            self._dispatcher.connected.result().run.client.cancel_tasks([one.task_id for one in groups if one.task_id])

    def detach(self) -> None:
        """Give each call that waits, or that a group leaves, a task of its own."""
        with self._changed:
            self._detaching_checks = 0
            self._send_waiting()

    def _count_processes(self, _task: TaskId | None = None) -> None:
        """Ask the root how many processes share the calls, unless that is known or does not matter."""
        started_at = time.monotonic()
        if not self._waiting or started_at < self._counted_at + CHECK_INTERVAL_S:
            return
        self._counted_at = started_at
        with self._changed:
            call = next((call for call in self._tasks.values() if call.task_id is not None), None)
        if call is None:
            return
        processes = self._dispatcher.count_processes(call.route)
        with self._changed:
            took_s = 2 * (time.monotonic() - started_at)  # a task goes through the root in both directions
            self._round_trip_s = min(took_s, self._round_trip_s or took_s)
            self._processes = max(1, processes)
            self._max_tasks = max(self._max_tasks, _TASKS_PER_PROCESS * processes)
            self._send_waiting()

    def _send_waiting(self) -> None:
        """Send as many of the waiting calls as are due. The caller holds the lock."""
        if self.future.done() and not self._is_abandoned:  # the collector may have interrupted the loop below
            self._store_all((one.number for one in self._waiting), self.future)
            self._waiting.clear()
        is_detaching = self._detaching_checks is not None
        while self._waiting and not self.future.done() and (is_detaching or len(self._tasks) < self._max_tasks):
            idle = self._processes - len(self._tasks)
            size = self._pace.choose_size(len(self._waiting), self._processes, self._round_trip_s, idle)
            self._send(self._take(1 if is_detaching else size))
        if self._is_held and (self.future.done() or not (self._waiting or self._groups)):
            self._is_held = False
            self._dispatcher.release(self)

    def _take(self, size: int) -> list[Waiting]:
        """Remove the first waiting calls, as far as they can share a task."""
        taken = [self._waiting.popleft()]
        size_bytes = len(taken[0].arguments.data)
        while self._waiting and len(taken) < size and size_bytes < _MAX_ARGUMENT_BYTES:
            if not _can_follow(taken[-1], self._waiting[0]):
                break
            taken.append(self._waiting.popleft())
            size_bytes += len(taken[-1].arguments.data)
        self._waiting_bytes -= size_bytes
        return taken

    def _send(self, taken: list[Waiting]) -> None:
        first = taken[0]
        draft = join_drafts(self._draft, [one.arguments for one in taken])
        draft.failed_attempts = first.failed_attempts
        self._last_size = len(taken)
        if len(taken) > 1:
            draft.limit_s = self._pace.choose_limit_s(len(taken))
            self._groups[first.number] = taken
            self._max_tasks = max(MIN_TASKS, _TASKS_PER_PROCESS * self._processes)
        call = self._build(draft, first.number)
        call.replaced = self._replaced.get(first.number, ())
        call.on_stored = self._count_processes
        self._dispatcher.add_held(call)

    def _build(self, draft: Draft, number: int) -> PendingCall:
        call = self._calls.build(draft, number)
        call.deliver = partial(self._deliver, draft.size)
        call.future.add_done_callback(partial(self._finish, number, draft.size or 1))
        with self._changed:
            self._tasks[number] = call
        return call

    def _deliver(self, size: int | None, call: PendingCall, result: Result) -> None:
        """Finish a task's future. That of a group gets no value, because its calls' outcomes are stored here."""
        is_automatic = call.number in self._groups
        group = result.group
        if size is None:
            self._record_pace(1, 1, result)
            call.route.deliver(result, call.future, self._stream)
        elif group is not None and (group.size == size or (is_automatic and group.size < size)):
            self._record_pace(size, max(1, group.size), result)
            outcomes = call.route.read_group(result, self._calls.create_future, self._stream)
            self._finish_group(call, result, outcomes, has_failed_next=group.has_failed_next or not outcomes)
        elif is_automatic and result.status is Status.FAILED:  # only its first call has run
            self._record_pace(size, 1, result)
            first = self._calls.create_future()
            call.route.deliver(result, first, self._stream)
            self._finish_group(call, result, [first], has_failed_next=False)
        elif is_automatic and result.status is Status.CANCELLED and self._detaching_checks is not None:
            self._finish_group(call, result, [], has_failed_next=False)
        else:  # each call gets the task's failure, or an error for a result that does not fit
            call.route.deliver(attrs.evolve(result, raw_record=None), call.future, self._stream)
        with self._changed:
            self._send_waiting()

    def _record_pace(self, sent: int, ran: int, result: Result) -> None:
        took_s = result.manifest.outcomes[0].took_s if result.manifest and result.manifest.outcomes else None
        with self._changed:
            self._pace.record(sent, ran, took_s)

    def _finish_group(
        self, call: PendingCall, result: Result, outcomes: list[object], *, has_failed_next: bool
    ) -> None:
        """Store the outcomes of a group's first calls, and let the others wait again."""
        with self._changed:
            if call.future.done():
                _mark_read(outcomes)
                return
            rest = self._groups.pop(call.number, [])[len(outcomes) :]
            if rest and has_failed_next:
                rest[0] = rest[0]._replace(failed_attempts=1)
            if not outcomes:
                self._replaced[call.number] = (*call.replaced, result.task)
            self._waiting.extendleft(reversed(rest))
            self._waiting_bytes += sum(len(one.arguments.data) for one in rest)
            self._on_finished(len(outcomes))
            self._store(zip(itertools.count(call.number), outcomes))
            del self._tasks[call.number]
            succeed(call.future, None)
            self._send_waiting()  # the reader may shut the pool down as soon as it has the last outcome

    def _finish(self, number: int, size: int, future: Future[Any]) -> None:
        """Make a task's future the outcome of each of its calls, unless they have their own."""
        with self._changed:
            if (call := self._tasks.pop(number, None)) is None:
                return
            self._groups.pop(number, None)
            if not future.cancelled():
                self._on_finished(size)
            self._store_all(range(number, number + size), call.future)

    def _end_waiting(self, _future: Future[None]) -> None:
        with self._changed:
            self._send_waiting()

    def _store_all(self, numbers: Iterable[int], future: CallFuture[Any]) -> None:
        self._store(zip(numbers, itertools.repeat(future)))

    def _store(self, outcomes: Iterable[tuple[int, object]]) -> None:
        if self._is_abandoned:
            _mark_read(outcome for _, outcome in outcomes)
        elif (stored := self._outcomes) is not None:
            stored.update(outcomes)
            self._changed.notify_all()


def _can_follow(last: Waiting, other: Waiting) -> bool:
    if last.failed_attempts or other.failed_attempts:
        return False
    return other.number == last.number + 1 and other.arguments.inputs == last.arguments.inputs


def _mark_read(outcomes: Iterable[object]) -> None:
    """Keep failures from being reported as unread, because the caller has given up on them."""
    for outcome in outcomes:
        if isinstance(outcome, CallFuture) and not outcome.cancelled():
            outcome.exception()
