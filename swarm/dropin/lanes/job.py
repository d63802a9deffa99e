"""The lane whose groups are the tasks of a job, on other machines or on the local swarm."""

from __future__ import annotations

import functools
import itertools
import threading
from concurrent.futures import Future
from typing import Final

import attrs

from swarm.api.results import Result
from swarm.content.calls import ISOLATED_LABEL
from swarm.dropin.lanes.base import Finish, Group, Lane, Outcome, Reader
from swarm.dropin.lanes.calls import Call, draft_group
from swarm.dropin.lanes.counts import WORK, MapCount, count_progress
from swarm.dropin.lanes.places import OtherMachines, ThisMachine
from swarm.dropin.lanes.recorder import Recorder
from swarm.dropin.lanes.returned_files import Author
from swarm.dropin.lanes.routes import Outcomes, PickledRoute, SentPickledRoute
from swarm.dropin.notices import NOTICES
from swarm.dropin.resuming.history import History
from swarm.dropin.resuming.records import TaskKey
from swarm.jobs.runner import Run
from swarm.model import Reason, Status, TaskId
from swarm.pool.calls import PendingCall
from swarm.pool.dispatcher import Dispatcher
from swarm.pool.futures import CallFuture
from swarm.pool.swarms import get_connections

__all__: list[str] = []


@attrs.define(eq=False)
class _Attempts:
    """The tasks of a group. A second one is a copy, and only one of the two counts."""

    group: Group
    finish: Finish
    tasks: list[PendingCall] = attrs.field(factory=list)
    is_decided: bool = False


class _TaskFuture(CallFuture[Result]):
    def __init__(self, group: Group) -> None:
        super().__init__()
        self._group: Final = group

    def set_running_or_notify_cancel(self) -> bool:
        if not self.cancelled():
            self._group.start()
        return super().set_running_or_notify_cancel()


class JobLane(Lane):
    """A job's workers.

    Args:
        missed: Gets a withheld variable that each function has looked for. A worker of 0.4.0 reports that only once,
            so none of the function's later results counts.
    """

    def __init__(
        self, place: OtherMachines | ThisMachine, dispatcher: Dispatcher, recorder: Recorder, missed: dict[str, str]
    ) -> None:
        self._missed: Final = missed
        self._place: Final = place
        self._dispatcher: Final = dispatcher
        self._recorder: Final = recorder
        self._lock: Final = threading.RLock()
        self._numbers: Final = itertools.count()
        self._running: Final[dict[Group, _Attempts]] = {}

    @property
    def size(self) -> int:
        return self._place.size

    @property
    def round_trip_s(self) -> float:
        return self._place.round_trip_s

    def get_run(self) -> Run:
        """Return the job, after waiting until the root has created it."""
        return self._dispatcher.connected.result().run

    def accepts(self, call: Call) -> bool:
        return call.context.route.name not in self._missed

    def run(self, group: Group, finish: Finish) -> None:
        with self._lock:
            attempts = _Attempts(group, finish)
            self._send(attempts)
            self._running[group] = attempts

    def cancel(self, group: Group) -> None:
        with self._lock:
            tasks = self._running[group].tasks[:1] if group in self._running else []
        for task in tasks:
            task.future.cancel()

    def check_open(self) -> None:
        self._dispatcher.check_open()

    def poll(self, finished: int, submitted: int) -> None:
        if finished < submitted:
            with self._lock:
                keys = {call.map_key for group in self._running for call in group.calls}
            get_connections().report_calls(
                self.get_run().job,
                *count_progress(keys, finished, submitted),
                unfinished=submitted - finished,
                processes=self.size,
            )
            self._place.recount(self.get_run())

    def use_idle(self) -> None:
        """Copy the tasks of workers that are slow or offline."""
        if self._place.stragglers is None:
            return
        with self._lock:
            running = list(self._running.values())
            idle = self.size - sum(not task.future.done() for one in running for task in one.tasks)
            by_task = {task: one for one in running if len(one.tasks) == 1 and (task := one.tasks[0].task_id)}
        tasks = {task: (one.group.calls[0].context.route.name, len(one.group.calls)) for task, one in by_task.items()}
        for task, slow in self._place.stragglers.select(self.get_run(), tasks, idle).items():
            with self._lock:
                if not by_task[task].is_decided:
                    self._send(by_task[task], avoids=slow)

    def close(self) -> None:
        self._dispatcher.close()

    def abort(self) -> None:
        self._dispatcher.abort()

    def wait(self) -> None:
        self._dispatcher.wait()

    def _send(self, attempts: _Attempts, avoids: tuple[str, ...] = ()) -> None:
        group = attempts.group
        key = (self.get_run().job, next(self._numbers))
        self._recorder.record_sent(key, group.calls)
        draft = draft_group(group.calls[0].context, group.calls, group.limit_s, key)
        if attempts.tasks:
            draft.route = attrs.evolve(draft.route, labels=(*draft.route.labels, ISOLATED_LABEL))
            draft.avoids = avoids
        task = PendingCall(key[1], draft.definition, draft.route, draft, _TaskFuture(group))
        task.on_stored = functools.partial(self._record_task, attempts)
        task.future.add_done_callback(functools.partial(self._finish_task, attempts, key))
        attempts.tasks.append(task)
        self._dispatcher.add(task, wait_s=0)

    def _record_task(self, attempts: _Attempts, task: TaskId) -> None:
        """Note that a group's calls have become a task. Its result may arrive before the root's receipt."""
        with self._lock:
            if len(attempts.tasks) > 1:
                first = attempts.tasks[0]
                if isinstance(first.route, SentPickledRoute) and first.task_id:
                    first.route.relay.originals[task] = first.task_id

    def _decide(self, attempts: _Attempts, future: Future[Result]) -> bool:
        """Return whether a finished task counts, and if so cancel the other. A copy counts only if it has completed."""
        is_completed = not (future.cancelled() or future.exception()) and future.result().status is Status.COMPLETED
        with self._lock:
            if attempts.is_decided:
                return False
            is_copy = future is not attempts.tasks[0].future
            if is_copy and not is_completed:  # the original may still succeed
                return False
            attempts.is_decided = True
        for task in attempts.tasks:
            if task.future is not future:
                self._dispatcher.cancel(task)
        return True

    def _finish_task(self, attempts: _Attempts, key: TaskKey, future: Future[Result]) -> None:
        if not self._decide(attempts, future):
            return
        outcome: Outcome | BaseException
        try:
            result = future.result()
            self._record_task(attempts, result.task)
            self._recorder.record_delivered(key, attempts.group.calls[0].position, result)
            outcome = self._review(attempts, result)
        except BaseException as exc:  # noqa: BLE001 -- no call may be left waiting
            outcome = exc
        with self._lock:
            del self._running[attempts.group]
            if isinstance(outcome, Outcome):
                self._count(attempts.group, outcome)
            attempts.tasks = []  # a cycle would keep the result in memory
        attempts.finish(outcome)

    def _count(self, group: Group, outcome: Outcome) -> None:
        work = WORK[self.get_run().job]
        work.calls += len(outcome.finished)
        work.took_s += outcome.took_s or 0.0
        for index in outcome.finished:
            if isinstance(key := group.calls[index].map_key, MapCount):
                key.finished += 1

    def _review(self, attempts: _Attempts, result: Result) -> Outcome:
        calls = attempts.group.calls
        route = calls[0].context.route
        if self._is_void(route, result):
            return Outcome()
        outcomes = Outcomes(route, result, self._place.stream)
        indexes = range(len(calls))
        suspects: set[int] = set()
        if outcomes.count:
            indexes = indexes[: outcomes.count]
            if self._place.stragglers is not None:
                self._place.stragglers.record_result(route.name, result, len(indexes))
            used = attempts.tasks[0].route
            suspects.update(outcomes.list_doubtful(has_new_packages=used.refresh() is not used))
            suspects.intersection_update(indexes[1:])  # the failure of the first call is the task's own
        elif len(calls) > 1 and self._may_split(result):
            NOTICES.add(f"A group of calls of {route.name}() failed as a whole, so each of them runs again by itself.")
            suspects.update(indexes)
        history = self._recorder.runs.history
        return Outcome(
            finished={
                index: build_reader(calls[index], outcomes, index, history)
                for index in indexes
                if index not in suspects
            },
            suspects=suspects,
            count=min(outcomes.count, len(calls)),
            took_s=outcomes.took_s,
            has_failed=result.status is not Status.COMPLETED,
        )

    def _is_void(self, route: PickledRoute, result: Result) -> bool:
        """Return whether a result does not count, because its function needs a withheld variable."""
        if variable := route.find_missed_variable(result):
            self._missed.setdefault(route.name, variable)
        return route.name in self._missed

    def _may_split(self, result: Result) -> bool:
        """Return whether one call may have failed a whole task, and whether it is free to find out which."""
        if result.status is Status.COMPLETED or result.reason == Reason.SETUP_FAILED:
            return False
        return not self._place.job_options.reward_wei


def build_reader(call: Call, outcomes: Outcomes, index: int, history: History, *, is_reused: bool = False) -> Reader:
    return functools.partial(outcomes.read, index, Author(history, call.id, call.map_key, is_reused))
