"""The queue that turns calls into tasks, and results into outcomes. ``docs/reference/groups.md`` has the rules.

The root has only a few tasks for each process. Other calls wait here, so that their groups follow the latest timings.
"""

from __future__ import annotations

import collections
import functools
import itertools
import math
import statistics
import threading
from collections.abc import Callable, Collection, Iterable, Sequence
from concurrent.futures import CancelledError, Future
from concurrent.futures.process import BrokenProcessPool
from typing import Final

import attrs

from swarm.api.results import Result
from swarm.content.call_values import MAX_VALUE_BYTES
from swarm.content.calls import ISOLATED_LABEL
from swarm.dropin.calls import Call, draft_group
from swarm.dropin.notices import NOTICES
from swarm.dropin.parts import MAX_INLINE_PART_BYTES, MAX_PARTS, Part
from swarm.dropin.places import OtherMachines, ThisMachine
from swarm.dropin.resuming import Recorder
from swarm.dropin.returned_files import Author
from swarm.dropin.routes import Outcomes, PickledRoute, SentPickledRoute
from swarm.dropin.stragglers import Stragglers
from swarm.errors import ConfigurationError
from swarm.jobs.runner import Run
from swarm.model import Reason, Status, TaskId
from swarm.pool.calls import PendingCall
from swarm.pool.dispatcher import Dispatcher
from swarm.pool.futures import CallFuture, contain_callback_errors
from swarm.pool.swarms import get_connections
from swarm.resuming.records import TaskKey

__all__: list[str] = []

#: One task runs, a worker may hold the next, and the others cover the way to the caller and back.
_TASKS_PER_PROCESS: Final = 4
#: The further tasks that the root may have, if waiting would not make their groups larger.
_MAX_EXTRA_TASKS: Final = 1000
#: A group may take this much longer than expected, so it gets that much less than an equal share of the waiting calls.
_OVERRUN: Final = 1.5
#: Sizes follow the median of this many tasks, which a slow worker or a new process does not move.
_SAMPLES: Final = 15
_MAX_CALLS: Final = 4000
#: A process may idle for a round trip or two after each task.
_ROUND_TRIPS_PER_GROUP: Final = 80
_MIN_GROUP_S: Final = 0.1
_MAX_GROUP_S: Final = 5.0
#: A few quick calls say little about the others, so each result adds only this many to a group.
_GROWTH: Final = 4
#: Groups stop shrinking at two round trips, or at this many calls if that is less.
_LAST_CALLS: Final = 8


@attrs.define
class Pace:
    """The recent duration of one function's calls, and the largest group that its results justify."""

    call_s: float = 0.0
    max_calls: int = 1
    has_only_failed: bool = False
    _samples: collections.deque[float] = attrs.field(factory=lambda: collections.deque(maxlen=_SAMPLES))

    def record(self, sent: int, ran: int, took_s: float | None) -> None:
        if took_s:
            self._samples.append(took_s / ran)
            self.call_s = statistics.median_low(self._samples)
        self.has_only_failed = not self.call_s
        self.max_calls = 2 * ran if ran < sent else min(_MAX_CALLS, self.max_calls + _GROWTH * ran)

    def choose_size(self, waiting: float, processes: int, round_trip_s: float) -> int:
        """Return the size of the next group. The last ones shrink, so that all processes finish together."""
        if not self.call_s:
            return 1
        group_s = min(_MAX_GROUP_S, max(_MIN_GROUP_S, _ROUND_TRIPS_PER_GROUP * round_trip_s))
        share = max(waiting / (_OVERRUN * processes), min(_LAST_CALLS, 2 * round_trip_s / self.call_s))
        return max(1, round(min(self.max_calls, group_s / self.call_s, share)))


@attrs.define(eq=False)
class Group:
    """Calls that run one after another in one task. A second task is a copy, and only one of the two counts."""

    calls: list[Call]
    limit_s: float | None
    tasks: list[PendingCall] = attrs.field(factory=list)
    is_decided: bool = False

    def start(self) -> None:
        for call in self.calls:
            call.receiver.start()


class _TaskFuture(CallFuture[Result]):
    def __init__(self, group: Group) -> None:
        super().__init__()
        self._group: Final = group

    def set_running_or_notify_cancel(self) -> bool:
        if not self.cancelled():
            self._group.start()
        return super().set_running_or_notify_cancel()


class Scheduler:
    """The owner of a job's unfinished calls. Receivers run the program's callbacks, so they finish outside the lock.

    Attributes:
        held_bytes: The memory that the calls' pickles take.
    """

    def __init__(self, place: OtherMachines | ThisMachine, dispatcher: Dispatcher, recorder: Recorder) -> None:
        self._recorder: Final = recorder
        self._reserved = 0
        self._is_cancelled = False
        self.held_bytes = 0
        self._added = 0
        self._finished = 0
        self._place: Final = place
        self._dispatcher: Final = dispatcher
        self._lock: Final = threading.RLock()
        self._numbers: Final = itertools.count()
        self._waiting: Final[collections.deque[Call]] = collections.deque()
        self._groups: Final[dict[Group, None]] = {}
        self._paces: Final[dict[str, Pace]] = collections.defaultdict(Pace)
        self._is_closed = False
        self.is_terminated = False
        #: A withheld variable that each function has looked for. A worker of 0.4.0 reports that only once.
        self._missed: Final[dict[str, str]] = {}
        self._moved: Final[dict[Call, None]] = {}

    def reserve(self, count: int) -> None:
        """Keep the job open for calls that may be added later. A negative count gives that up."""
        with self._lock:
            if count > 0:
                self._dispatcher.check_open()
            self._reserved += count

    def add(self, calls: Sequence[Call], *, is_reserved: bool = False) -> None:
        if self._is_cancelled:
            _withdraw(calls)
        with self._lock:
            if is_reserved:
                self._reserved -= len(calls)
            else:
                self._dispatcher.check_open()
            self._waiting.extend(calls)
            self._added += len(calls)
            self.held_bytes += sum(call.size_bytes for call in calls)
        self._advance()

    def suggest_chunksize(self, function: str) -> int:
        """Return the size of chunks of which two for each process are enough to fill the groups."""
        size = self._paces[function].choose_size(math.inf, 1, self._place.round_trip_s)
        return 1 if size == 1 else size * (_TASKS_PER_PROCESS + 2) // 2

    def cancel_unwanted(self) -> None:
        """Cancel the tasks that nobody waits for, unless they count as running."""
        with self._lock:
            unwanted = [group for group in self._groups if not any(call.is_wanted for call in group.calls)]
            tasks = [group.tasks[0] for group in reversed(unwanted)]
        for task in tasks:
            task.future.cancel()

    def close(self, *, cancel: bool = False) -> None:
        """Close the job after the last call. With ``cancel``, cancel those that do not count as running."""
        if cancel:
            self._is_cancelled = True
            with self._lock:
                calls = [*(call for group in self._groups for call in group.calls), *self._moved, *self._waiting]
            _withdraw(reversed(calls))
        self.close_soon()
        self.cancel_unwanted()
        self._advance()

    def close_soon(self) -> None:
        """Leave the closing to ``poll``. The garbage collector calls this, and may do so while any lock is held."""
        self._is_closed = True

    def terminate(self) -> None:
        """Stop the unfinished calls. If there are none, the job ends as a success."""
        with self._lock:
            self.is_terminated = True
            is_unfinished = bool(self._groups or self._waiting or self._moved)
        if is_unfinished:
            self._dispatcher.abort()
        self.close()

    def wait(self) -> None:
        self._dispatcher.wait()

    def poll(self) -> None:
        self.cancel_unwanted()
        run = self._dispatcher.connected.result().run
        if self._groups:
            get_connections().report_calls(run.job, self._finished, self._added)
            self._place.recount(run)
        self._advance()
        if self._place.stragglers is not None:
            self._copy_stragglers(self._place.stragglers, run)

    def _copy_stragglers(self, stragglers: Stragglers, run: Run) -> None:
        with self._lock:
            idle = self._place.size - sum(not task.future.done() for group in self._groups for task in group.tasks)
            groups = {task: one for one in self._groups if len(one.tasks) == 1 and (task := one.tasks[0].task_id)}
        tasks = {task: (group.calls[0].context.route.name, len(group.calls)) for task, group in groups.items()}
        for task, slow in stragglers.select(run, tasks, idle).items():
            with self._lock:
                if not groups[task].is_decided:
                    self._send(groups[task], avoids=slow)

    def _advance(self) -> None:
        """Send as many groups as the root should have."""
        endings: list[Callable[[], None]] = []
        with self._lock:
            while self._waiting:
                if self.is_terminated or not self._waiting[0].is_wanted:
                    endings.append(functools.partial(self._abandon, [self._waiting.popleft()], CancelledError()))
                elif self._waiting[0].context.route.name in self._missed:
                    endings.append(functools.partial(self._move, self._take_missing()))
                elif self._has_room():
                    group = self._take_group()
                    try:
                        self._send(group)
                    except Exception as exc:  # noqa: BLE001 -- for example, the dispatcher has stopped
                        del self._groups[group]
                        endings.append(functools.partial(self._abandon, group.calls, exc))
                else:
                    break
            if self._is_closed and not (self._groups or self._reserved or self._moved):
                self._dispatcher.close()
        for end in endings:
            end()

    def _take_missing(self) -> list[Call]:
        """Take the first waiting calls, as long as they have the same function."""
        name = self._waiting[0].context.route.name
        calls = list(itertools.takewhile(lambda call: call.context.route.name == name, self._waiting))
        for _ in calls:
            self._waiting.popleft()
        self._moved.update(dict.fromkeys(calls))
        return calls

    def _move(self, calls: Sequence[Call]) -> None:
        """Let calls that need a withheld variable run on this machine, or fail them."""
        name = calls[0].context.route.name
        try:
            if self._place.fallback is None:
                raise ConfigurationError(
                    f"{name}() needs the variable {self._missed[name]}, which may be secret and was not sent",
                    hint=f"use swarm python --env {self._missed[name]}, or env=[{self._missed[name]!r}]",
                )
            self._place.fallback.add(calls, self._missed[name], self._end_moved)
        except Exception as exc:  # noqa: BLE001 -- no call may be left waiting
            NOTICES.add(f"Calls of {name}() failed:\n  {exc}")  # the program may ignore exceptions
            self._abandon(calls, exc)
            self._end_moved(*calls)
        else:
            self._release(calls)

    def _end_moved(self, *calls: Call) -> None:
        with self._lock:
            for call in calls:
                del self._moved[call]
        self._advance()

    def _has_room(self) -> bool:
        if self._place.size == 1 and self._groups and len(next(reversed(self._groups)).calls) > 1:
            return False  # one process runs calls in order, and that group may return some
        limit = _TASKS_PER_PROCESS * self._place.size
        first = self._waiting[0]
        if not self._paces[first.context.route.name].call_s:  # until then, each task has one call
            limit //= 2
        if first.is_fixed or first.is_alone or (len(self._waiting) > 1 and not _can_join(first, self._waiting[1])):
            limit += _MAX_EXTRA_TASKS
        return len(self._groups) < limit

    def _take_group(self) -> Group:
        first = self._waiting[0]
        pace = self._paces[first.context.route.name]
        size = len(self._waiting)
        room_bytes = MAX_VALUE_BYTES // 2
        if not first.is_fixed:
            size = pace.choose_size(size, self._place.size, self._place.round_trip_s)
            room_bytes = MAX_INLINE_PART_BYTES * 3 // 4
            if pace.has_only_failed:  # one more failure then ends a whole chunk
                size = len(list(itertools.takewhile(lambda call: call.chunk == first.chunk, self._waiting)))
        calls: list[Call] = []
        uploads: set[Part] = set()
        for call in itertools.islice(self._waiting, size):
            room_bytes -= call.size_bytes
            if call.parts:
                uploads.update(part for part in call.parts if not part.inline_bytes)
            if calls and (room_bytes < 0 or len(uploads) > MAX_PARTS or not _can_join(first, call)):
                break
            calls.append(call)
        for _ in calls:
            self._waiting.popleft()
        group = Group(calls, None if first.is_fixed else max(_MIN_GROUP_S, _OVERRUN * len(calls) * pace.call_s))
        if len(calls) > 1:
            group.start()
        self._groups[group] = None
        return group

    def _send(self, group: Group, avoids: tuple[str, ...] = ()) -> None:
        key = (self._dispatcher.connected.result().run.job, next(self._numbers))
        self._recorder.record_sent(key, group.calls)
        draft = draft_group(group.calls[0].context, group.calls, group.limit_s, key)
        if group.tasks:
            draft.route = attrs.evolve(draft.route, labels=(*draft.route.labels, ISOLATED_LABEL))
            draft.avoids = avoids
        task = PendingCall(key[1], draft.definition, draft.route, draft, _TaskFuture(group))
        task.on_stored = functools.partial(self._record_task, group)
        task.future.add_done_callback(functools.partial(self._finish_task, group, key))
        group.tasks.append(task)
        self._dispatcher.add(task, wait_s=0)

    def _record_task(self, group: Group, task: TaskId) -> None:
        """Note that a group's calls have become a task. Its result may arrive before the root's receipt."""
        with self._lock:
            if group in self._groups:
                first = group.tasks[0]
                if len(group.tasks) > 1 and isinstance(first.route, SentPickledRoute) and first.task_id:
                    first.route.relay.originals[task] = first.task_id

    def _decide(self, group: Group, future: Future[Result]) -> bool:
        """Return whether a finished task counts, and if so cancel the other. A copy counts only if it has completed."""
        is_completed = not (future.cancelled() or future.exception()) and future.result().status is Status.COMPLETED
        with self._lock:
            if group.is_decided:
                return False
            is_copy = future is not group.tasks[0].future
            if is_copy and not is_completed:  # the original may still succeed
                return False
            group.is_decided = True
        for task in group.tasks:
            if task.future is not future:
                self._dispatcher.cancel(task)
        return True

    def _finish_task(self, group: Group, key: TaskKey, future: Future[Result]) -> None:
        if not self._decide(group, future):
            return
        calls = group.calls
        try:
            result = future.result()
            self._record_task(group, result.task)
            self._recorder.record_delivered(key, calls[0].position, result)
            if self._is_void(calls[0].context.route, result):
                finished = {}
            else:
                outcomes = Outcomes(calls[0].context.route, result, self._place.stream)
                finished = self._review(group, outcomes)
        except BaseException as exc:  # noqa: BLE001 -- no call may be left waiting
            self._retire(group, [])
            self._abandon(calls, _as_failure(exc))
            self._advance()
            return
        self._retire(group, [call for index, call in enumerate(calls) if index not in finished])
        self._release(finished.values())
        try:
            if result.status is Status.COMPLETED:  # callbacks may be slow, but a failure may make other calls needless
                self._advance()
        finally:
            for index, call in finished.items():
                self.deliver(call, outcomes, index)
        self._advance()

    def _is_void(self, route: PickledRoute, result: Result) -> bool:
        """Return whether a result does not count, because its function needs a withheld variable."""
        if variable := route.find_missed_variable(result):
            self._missed.setdefault(route.name, variable)
        return route.name in self._missed

    def deliver(self, call: Call, outcomes: Outcomes, index: int, *, is_reused: bool = False) -> None:
        """Finish a call with the output and the outcome at an index of the task that counts, or with any error."""
        author = Author(self._recorder.runs.history, call.id, call.map_key, is_reused)
        try:
            is_success, value = outcomes.read(index, author)
        except BaseException as exc:  # noqa: BLE001 -- the program's streams and classes may raise anything
            is_success = False
            value = _as_failure(exc)
        with contain_callback_errors():
            call.receiver.finish(call.index, is_success, value)

    def _review(self, group: Group, outcomes: Outcomes) -> dict[int, Call]:
        """Return the calls that a task has finished, by index. The others need another task."""
        calls = group.calls
        result = outcomes.result
        route = group.tasks[0].route
        if outcomes.count:
            finished = dict(enumerate(calls[: outcomes.count]))
            self._paces[route.name].record(len(calls), len(finished), outcomes.took_s)
            if self._place.stragglers is not None:
                self._place.stragglers.record_result(route.name, result, len(finished))
            for index in outcomes.list_doubtful(has_new_packages=route.refresh() is not route):
                if index and index in finished:
                    finished.pop(index).is_alone = True
            return finished
        is_final = result.status is Status.COMPLETED or result.reason == Reason.SETUP_FAILED
        if is_final or len(calls) == 1 or self._place.job_options.reward_wei:
            return dict(enumerate(calls))
        NOTICES.add(f"A group of calls of {route.name}() failed as a whole, so each of them runs again by itself.")
        for call in calls:
            call.is_alone = True
        return {}

    def _retire(self, group: Group, unfinished: Sequence[Call]) -> None:
        with self._lock:
            del self._groups[group]
            self._waiting.extendleft(reversed(unfinished))
            group.tasks = []  # a cycle would keep the result in memory

    def _abandon(self, calls: Sequence[Call], error: Exception) -> None:
        self._release(calls)
        for call in calls:
            with contain_callback_errors():
                if isinstance(error, CancelledError):
                    call.receiver.cancel(call.index)
                else:
                    call.receiver.finish(call.index, False, error)

    def _release(self, calls: Collection[Call]) -> None:
        with self._lock:
            self._finished += len(calls)
            self.held_bytes -= sum(call.size_bytes for call in calls)


def _withdraw(calls: Iterable[Call]) -> None:
    for call in calls:
        with contain_callback_errors():
            call.receiver.withdraw()


def _as_failure(error: BaseException) -> Exception:
    """Return the exception with which a call fails. ``SystemExit`` could end the program as if it had succeeded."""
    if isinstance(error, Exception):
        return error
    failure = BrokenProcessPool(f"delivering the result raised {error!r}")
    failure.__cause__ = error
    return failure


def _can_join(first: Call, other: Call) -> bool:
    if first.is_alone or other.is_alone or first.context is not other.context or not other.is_wanted:
        return False
    return first.chunk == other.chunk or not (first.is_fixed or other.is_fixed)
