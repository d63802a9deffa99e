"""The lane whose groups are the tasks of a job, on other machines or on the local swarm."""

from __future__ import annotations

import functools
import itertools
import math
import threading
import time
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from typing import Any, Final

import attrs

from swarm.apps.functions.pool.calls import PendingCall
from swarm.apps.functions.pool.dispatcher import Dispatcher
from swarm.apps.functions.pool.futures import CallFuture
from swarm.apps.functions.pool.swarms import get_connections
from swarm.apps.programs import reasons
from swarm.apps.programs.calls import Call, SharedChunk
from swarm.apps.programs.counts import WORK, count_progress
from swarm.apps.programs.job.overdue import OverdueGroups, list_separators
from swarm.apps.programs.job.own_hosts import OwnHosts
from swarm.apps.programs.job.shipment import Shipment, draft_group
from swarm.apps.programs.job.swarms import OtherMachines, ThisMachine
from swarm.apps.programs.lanes.base import Finish, Group, Lane, Outcome, Reader
from swarm.apps.programs.notices import NOTICES, warn_of_divided_chunk
from swarm.apps.programs.pool import PoolSettings
from swarm.apps.programs.reasons import NeedsThisMachine
from swarm.apps.programs.receiving.returned_files import Author
from swarm.apps.programs.receiving.routes import Outcomes, PickledRoute, SentPickledRoute
from swarm.apps.programs.resuming.records import TaskKey
from swarm.client.jobs.runner import Run
from swarm.client.results import Result
from swarm.content.calls import ISOLATED_LABEL
from swarm.content.environment import OWN_PYTHON
from swarm.errors import ConfigurationError
from swarm.model import Reason, Status, TaskId

#: Until a task's round trip has been measured, it is taken for this many requests to the root.
_REQUESTS_PER_TASK: Final = 4
#: The first tasks may wait for imports. If that counted, workers might get no further task that could correct it.
_MIN_ROUND_TRIPS: Final = 5
#: A task that takes longer beside its calls has probably waited for a process.
_MAX_ROUND_TRIP_S: Final = 1.0
#: The time that an abandoned task gets. It costs little, because the own lane has started the same calls later.
_ABANDONED_S: Final = 30.0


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
    """A job's workers."""

    def __init__(self, swarm: OtherMachines | ThisMachine, dispatcher: Dispatcher, pool: PoolSettings) -> None:
        #: A withheld variable that each function has looked for. None of the function's later results counts.
        self._missed: Final[dict[str, str]] = {}
        #: The error for calls that cannot move, once the workers have failed to get this version of Python.
        self._python_error: Exception | None = None
        #: The least time that a task has taken beside its calls, and the time of the first result.
        self._round_trip_s = math.inf
        self._warm_at = math.inf
        self._round_trips = 0
        self._swarm: Final = swarm
        self._dispatcher: Final = dispatcher
        self._recorder: Final = pool.recorder
        self._router: Final = pool.router
        self._lock: Final = threading.RLock()
        self._numbers: Final = itertools.count()
        self._running: Final[dict[Group, _Attempts]] = {}
        self._samples: Final[set[PendingCall]] = set()
        self._overdue: Final = OverdueGroups()
        #: The tasks whose results will be dropped, with the time at which that was decided.
        self._abandoned: Final[dict[PendingCall, float]] = {}

    @property
    def size(self) -> int:
        return self._swarm.census.size

    @property
    def round_trip_s(self) -> float:
        if self._round_trips < _MIN_ROUND_TRIPS:
            return min(_MAX_ROUND_TRIP_S, self._round_trip_s, _REQUESTS_PER_TASK * self._swarm.census.round_trip_s)
        return min(_MAX_ROUND_TRIP_S, self._round_trip_s)

    @property
    def abandoned(self) -> int:
        return len(self._abandoned)

    def get_run(self) -> Run:
        """Return the job, after waiting until the root has created it."""
        return self._dispatcher.connected.result().run

    def accepts(self, call: Call) -> bool:
        must_move = self._swarm.census.lacks_python and self._swarm.gaps is not None
        return self._router.admits(call) and not (must_move or self._swarm.census.is_full)

    def run(self, group: Group, finish: Finish) -> None:
        if group.name in self._missed and self._swarm.gaps is None:
            raise _describe_missed(group.name, self._missed[group.name])
        if error := self._router.errors.get(f"{group.name}()"):
            raise error.with_traceback(None)
        if self._python_error is not None and self._swarm.census.lacks_python:
            raise self._python_error.with_traceback(None)
        with self._lock:
            attempts = _Attempts(group, finish)
            self._send(attempts)
            self._running[group] = attempts

    def run_sample(self, calls: list[Call], shipment: Shipment, options: Mapping[str, Any]) -> Callable[[], Outcomes]:
        """Start a task that the program and the journal never see. Closing the lane cancels it.

        Returns:
            A function that waits for its outcomes. It raises ``NeedsThisMachine`` if the worker has lacked something.
        """
        assert calls[0].context.function is not None  # noqa: S101
        draft = draft_group(calls[0].context.function, shipment, calls, None, **options)
        route = draft.route
        assert isinstance(route, PickledRoute)  # noqa: S101
        future: CallFuture[Result] = CallFuture()
        task = PendingCall(next(self._numbers), draft.definition, route, draft, future)
        with self._lock:
            self._dispatcher.add(task, wait_s=0)
            self._samples.add(task)

        def wait() -> Outcomes:
            try:
                result = future.result()
            finally:
                with self._lock:
                    self._samples.discard(task)
            if route.find_missed_variable(result) or route.find_gap(result):
                raise NeedsThisMachine
            return Outcomes(route, result, self._swarm.stream)

        return wait

    def cancel(self, group: Group) -> None:
        with self._lock:
            tasks = self._running[group].tasks[:1] if group in self._running else []
        for task in tasks:
            task.future.cancel()

    def take_back(self, group: Group) -> bool:
        self._withdraw(group)
        return True

    def abandon(self, group: Group) -> None:
        """Take back a group of isolated workers, but give its tasks some time to finish.

        Cancelling a task ends its process, so workers would never help if maps were shorter than their imports.
        """
        if (attempts := self._give_up(group)) is None:
            return
        for task in attempts.tasks:
            self._recorder.record_discarded((self.get_run().job, task.number))
            with self._lock:
                self._abandoned[task] = time.monotonic()
            task.future.add_done_callback(functools.partial(self._finish_abandoned, task))

    def watch(self, group: Group, finish: Finish) -> Finish:
        gaps = self._swarm.gaps
        if gaps is None or not any(call.is_staying for call in group.calls):
            return finish

        def confirm_and_finish(outcome: Outcome | BaseException) -> None:
            if isinstance(outcome, Outcome):
                gaps.note_own_success(group.name, [group.calls[index].id for index in outcome.finished])
            else:
                gaps.note_own_error(group.name, [call.id for call in group.calls], outcome)
            finish(outcome)

        return confirm_and_finish

    def list_tasks(self, group: Group) -> list[TaskId | None]:
        """Return the IDs of a running group's tasks. One that the root has not yet stored has none."""
        with self._lock:
            return [task.task_id for task in self._running[group].tasks] if group in self._running else []

    def build_reader(self, call: Call, outcomes: Outcomes, index: int, *, is_reused: bool = False) -> Reader:
        author = Author(self._recorder.runs.history, call.id, call.map_key, is_reused, call.submitted_ns)
        return functools.partial(outcomes.read, index, author, self._swarm.gaps)

    def has_gap(self, outcomes: Outcomes) -> bool:
        """Return whether ``--resume`` should give a task's calls another attempt."""
        gap = self._router.weigh(outcomes.verdict.find_gap(math.inf))
        return gap is not None and not gap.is_doubt

    def check_open(self) -> None:
        self._dispatcher.check_open()

    def poll(self, finished: int, submitted: int, waiting: int) -> None:
        self._cancel_abandoned()
        if isinstance(self._swarm, OwnHosts):
            tasks = len(self._running) + len(self._samples)
            self._swarm.note_demand(tasks + waiting if tasks else 0)  # each waiting call may become a task
        if finished < submitted:
            with self._lock:
                keys = {call.map_key for group in self._running for call in group.calls}
            get_connections().report_calls(
                self.get_run().job,
                *count_progress(keys, finished, submitted),
                unfinished=submitted - finished,
                processes=self.size,
            )
            self._swarm.census.recount(self.get_run())
            if self._swarm.census.lacks_python:
                self._return_groups()
            elif self._swarm.census.are_isolated and not self._swarm.is_sharing and self.size > 1:
                self._split_overdue()

    def use_idle(self) -> None:
        """Copy the tasks of workers that are slow or offline."""
        if self._swarm.census.stragglers is None:
            return
        with self._lock:
            running = list(self._running.values())
            idle = self.size - sum(not task.future.done() for one in running for task in one.tasks)
            by_task = {task: one for one in running if len(one.tasks) == 1 and (task := one.tasks[0].task_id)}
        tasks = {task: (one.group.name, len(one.group.calls)) for task, one in by_task.items()}
        for task, slow in self._swarm.census.stragglers.select(self.get_run(), tasks, idle).items():
            with self._lock:
                if not by_task[task].is_decided:
                    self._send(by_task[task], avoids=slow)

    def close(self) -> None:
        with self._lock:
            for task in (*self._samples, *self._abandoned):
                self._dispatcher.cancel(task)
            self._dispatcher.close()

    def abort(self) -> None:
        self._dispatcher.abort()

    def wait(self) -> None:
        self._dispatcher.wait()

    def _withdraw(self, group: Group) -> _Attempts | None:
        """Cancel a group's tasks, whether or not they have started."""
        attempts = self._give_up(group)
        for task in attempts.tasks if attempts else ():
            self._dispatcher.cancel(task)
        return attempts

    def _give_up(self, group: Group) -> _Attempts | None:
        """Keep a group's tasks from counting. Return None if one of them has already counted."""
        with self._lock:
            attempts = self._running.get(group)
            if attempts is None or attempts.is_decided:
                return None
            attempts.is_decided = True
            del self._running[group]
        return attempts

    def _finish_abandoned(self, task: PendingCall, _future: Future[Result]) -> None:
        with self._lock:
            del self._abandoned[task]

    def _cancel_abandoned(self) -> None:
        with self._lock:
            abandoned = list(self._abandoned.items())
        for task, since in abandoned:
            if time.monotonic() - since > _ABANDONED_S:
                self._dispatcher.cancel(task)

    def _return_groups(self) -> None:
        """Move the calls for which no worker has this Python to the own lane, or fail them if they cannot move."""
        assert isinstance(self._swarm, OtherMachines)  # noqa: S101 -- the local swarm has this Python
        if not self._running:
            return
        error = self._swarm.census.build_python_error(self.get_run())
        may_move = self._swarm.gaps is not None
        if may_move:
            obstacle = reasons.MISSING_PYTHON.about(OWN_PYTHON)._replace(remedy=str(error.hint))
            NOTICES.add(obstacle.explain("The pool"))
        else:
            self._python_error = error
        for group in list(self._running):
            if attempts := self._withdraw(group):
                attempts.finish(Outcome(staying=range(len(group.calls))) if may_move else error)

    def _split_overdue(self) -> None:
        """Repeat the calls that a slow one holds back. Their workers are isolated, so they have had no effect."""
        if self._swarm.job_options.reward_wei:
            return
        with self._lock:
            groups = self._overdue.select(self._running, self.size, now=time.monotonic())
        for group in reversed(groups):
            if attempts := self._withdraw(group):
                attempts.finish(Outcome(suspects=list_separators(group)))

    def _send(self, attempts: _Attempts, avoids: tuple[str, ...] = ()) -> None:
        group = attempts.group
        key = (self.get_run().job, next(self._numbers))
        self._recorder.record_sent(key, group.calls)
        context = group.calls[0].context
        assert context.function is not None and context.shipment is not None  # noqa: S101, PT018
        draft = draft_group(context.function, context.shipment, group.calls, group.limit_s, key)
        if (shared := group.calls[0].shared) and not self._swarm.census.are_isolated:
            shared.exposed_until = max(shared.exposed_until, group.calls[-1].offset + 1)
        if attempts.tasks:
            draft.route = attrs.evolve(draft.route, labels=tuple({*draft.route.labels, ISOLATED_LABEL}))
            draft.avoids = avoids
        task = PendingCall(key[1], draft.definition, draft.route, draft, _TaskFuture(group))
        task.on_stored = functools.partial(self._record_task, attempts)
        task.future.add_done_callback(functools.partial(self._finish_task, attempts, task, key))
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

    def _finish_task(self, attempts: _Attempts, task: PendingCall, key: TaskKey, future: Future[Result]) -> None:
        if not self._decide(attempts, future):
            return
        outcome: Outcome | BaseException
        try:
            result = future.result()
            self._record_task(attempts, result.task)
            assert isinstance(task.route, PickledRoute)  # noqa: S101
            outcome = self._discard(attempts.group, task.route, key, result) or self._review(attempts, key, result)
        except BaseException as exc:  # noqa: BLE001 -- no call may be left waiting
            outcome = exc
        with self._lock:
            del self._running[attempts.group]
            attempts.tasks = []  # a cycle would keep the result in memory
        attempts.finish(outcome)

    def _discard(self, group: Group, route: PickledRoute, key: TaskKey, result: Result) -> Outcome | None:
        """Return the outcome of a task whose worker has lacked something, or None if the task counts."""
        gaps = self._swarm.gaps
        if variable := route.find_missed_variable(result):
            self._missed.setdefault(group.name, variable)
        missed = self._missed.get(group.name)
        gap = reasons.WITHHELD_VARIABLE.about(missed) if missed else route.find_gap(result)
        if gap is None:
            return None
        self._recorder.record_discarded(key)
        if gap.is_repaired:
            return Outcome()
        if gaps is not None:
            self._router.keep_call(group.name, gap)
        if missed and not (gaps and gaps.can_repeat(result)):  # its effects must not happen twice
            raise _describe_missed(group.name, missed)
        if gaps is None:
            raise self._router.fail(f"{group.name}()", gap)
        return Outcome(staying=range(len(group.calls)))

    def _measure(self, group: Group, took_s: float | None) -> None:
        now = time.monotonic()
        self._overdue.record_result(group, took_s or 0.0)
        if took_s is not None and group.sent_at > self._warm_at:
            self._round_trip_s = min(self._round_trip_s, max(0.0, now - group.sent_at - took_s))
            self._round_trips += 1
        self._warm_at = min(self._warm_at, now)

    def _review(self, attempts: _Attempts, key: TaskKey, result: Result) -> Outcome:
        calls = attempts.group.calls
        used = attempts.tasks[0].route
        assert isinstance(used, PickledRoute)  # noqa: S101
        outcomes = Outcomes(used, result, self._swarm.stream)
        self._measure(attempts.group, outcomes.took_s)
        indexes = range(len(calls))
        suspects: set[int] = set()
        if outcomes.count:
            indexes = indexes[: outcomes.count]
            if self._swarm.census.stragglers is not None:
                self._swarm.census.stragglers.record_result(used.name, result, len(indexes))
            suspects.update(outcomes.list_doubtful(has_new_packages=used.refresh() is not used))
            suspects.intersection_update(indexes[1:])  # the failure of the first call is the task's own
        elif len(calls) > 1 and self._may_split(outcomes):
            NOTICES.add(f"A group of calls of {used.name}() failed as a whole, so each of them runs again by itself.")
            suspects.update(indexes)
        if calls[0].shared is not None and not self._accept_shared(attempts.group, calls[0].shared, outcomes):
            self._recorder.record_discarded(key)
            return Outcome(staying=range(len(calls)))
        if self.has_gap(outcomes):
            self._recorder.record_discarded(key)

        @functools.cache
        def record_delivery() -> None:
            self._recorder.record_delivered(key, calls[0].position, outcomes.environment)

        def read(index: int) -> tuple[bool, Any]:
            record_delivery()  # not sooner, or --resume would reuse an outcome that was only held
            return self.build_reader(calls[index], outcomes, index)()

        return Outcome(
            finished={index: functools.partial(read, index) for index in indexes if index not in suspects},
            suspects=suspects,
            count=min(outcomes.count, len(calls)),
            took_s=outcomes.took_s,
            has_failed=result.status is not Status.COMPLETED,
            work=WORK[key[0]],
        )

    def _accept_shared(self, group: Group, shared: SharedChunk, outcomes: Outcomes) -> bool:
        """Return whether the results of calls that share objects may count."""
        if not outcomes.has_value(0):  # the failure does not depend on another call of this group
            return True
        shared.record(bool(outcomes.is_unchanged))
        start = group.calls[0].offset
        count = outcomes.count
        if not all(map(outcomes.has_value, range(count))):
            if self._swarm.gaps is not None and self._swarm.gaps.can_repeat(outcomes.result):
                return False  # to confirm the exception, the own lane needs the earlier calls too
            count = shared.size - start  # the exception ends the chunk
        if shared.accept(start, count, outcomes.is_unchanged):
            return True
        if shared.is_metered and outcomes.is_unchanged is not False:  # no change is known, and the task has been paid
            self._router.reject(f"{group.name}()", reasons.CHANGED_ARGUMENT._replace(is_doubt=True))
            return True
        self._router.record(f"{group.name}()", reasons.CHANGED_ARGUMENT, is_explained=False)
        NOTICES.add(reasons.CHANGED_ARGUMENT.explain(f"A call of {group.name}()"))
        if not self._swarm.census.are_isolated:
            warn_of_divided_chunk(group.name)
        return False

    def _may_split(self, outcomes: Outcomes) -> bool:
        """Return whether one call may have failed a whole task, and whether it is free to find out which."""
        if outcomes.environment.is_in_place:  # the calls' effects would repeat
            return False
        result = outcomes.result
        if result.status is Status.COMPLETED or result.reason == Reason.SETUP_FAILED or self._swarm.is_sharing:
            return False
        return not self._swarm.job_options.reward_wei


def _describe_missed(function: str, variable: str) -> ConfigurationError:
    error = ConfigurationError(
        f"{function}() needs the variable {variable}, which may be secret and was not sent",
        hint=f"use swarm python --env {variable}, or env=[{variable!r}]",
    )
    NOTICES.add(f"Calls of {function}() failed:\n\t{error}\n\t{error.hint}")  # the program may ignore exceptions
    return error
