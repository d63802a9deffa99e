"""The delivery of earlier runs' results to a pool's calls."""

from __future__ import annotations

import collections
import contextlib
import threading
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from cachetools import LRUCache, TTLCache

from swarm.api.results import Result
from swarm.content.calls import CODE_KIND, NUMBER_KEY
from swarm.dropin.files.tracking import LOCK
from swarm.dropin.lanes.calls import Call
from swarm.dropin.lanes.job import build_reader
from swarm.dropin.lanes.places import OtherMachines, ThisMachine
from swarm.dropin.lanes.recorder import Recorder, count_reused, explain
from swarm.dropin.lanes.routes import Outcomes
from swarm.dropin.notices import NOTICES
from swarm.dropin.resuming.records import TaskKey
from swarm.dropin.resuming.runs import Attempt
from swarm.dropin.scheduler import Scheduler
from swarm.errors import ApiError
from swarm.formatting.ids import shorten_address
from swarm.jobs.runner import Run
from swarm.model import TERMINAL, JobId, Status, TaskId
from swarm.wire.workers import KindSupport

if TYPE_CHECKING:
    from swarm.client import Client

__all__: list[str] = []

_POLL_S: Final = 0.5
_CACHED_RESULTS: Final = 16
_LOCAL_NOTICE: Final = (
    "Reusing local results. Files that only C libraries or other programs open are\n"
    "not checked for changes, unless --read or --files names them."
)


class _EarlierJobs:
    """The tasks of the earlier runs, for all of the program's pools."""

    def __init__(self) -> None:
        self.tasks: Final[dict[TaskKey, TaskId]] = {}
        self.running: Final[set[TaskKey]] = set()
        self.claimed: Final[set[TaskKey]] = set()
        self._jobs: Final[set[JobId]] = set()
        self._lock: Final = threading.RLock()

    def load(self, client: Client, jobs: set[JobId], *, can_adopt: bool) -> None:
        """List the tasks, close the jobs, and cancel what has not started."""
        with self._lock:
            for job in jobs - self._jobs:
                with contextlib.suppress(ApiError):  # it has been deleted, or belongs to another root
                    self._add(client, job, can_adopt=can_adopt)
                self._jobs.add(job)

    def refresh(self, client: Client) -> None:
        """Find the tasks that no longer run. Any that waits for another attempt is cancelled."""
        with self._lock:
            jobs = {job for job, _ in self.running}
            active = {view.id for job in jobs for view in client.tasks(job=job, status=Status.ACTIVE)}
            self._cancel(client, {task for task in self.running if self.tasks[task] not in active})

    def cancel_unclaimed(self, client: Client) -> None:
        with self._lock:
            self._cancel(client, self.running - self.claimed)

    def _cancel(self, client: Client, tasks: set[TaskKey]) -> None:
        if tasks:
            client.cancel_tasks([self.tasks[task] for task in tasks])
            self.running.difference_update(tasks)

    def _add(self, client: Client, job: JobId, *, can_adopt: bool) -> None:
        unfinished = set()
        for view in client.tasks(job=job):
            task = (job, view.meta.get(NUMBER_KEY, -1))
            self.tasks[task] = max(view.id, self.tasks.get(task, ""))  # it may have been repeated with more packages
            if can_adopt and view.status == Status.ACTIVE:
                self.running.add(task)
            elif view.status not in TERMINAL:
                unfinished.add(task)
        self._cancel(client, unfinished)
        client.close_job(job)


_earlier: Final = _EarlierJobs()


class _TrustCheck:
    """The check that a result's worker is still trusted. The root checks that only when it grants a task."""

    def __init__(self, client: Client) -> None:
        self._client: Final = client
        self._cache: Final[TTLCache[None, KindSupport]] = TTLCache(1, _POLL_S)

    def find_objection(self, result: Result) -> str | None:
        """Return the reason why a result must not be read, if there is one."""
        if result.manifest is None:  # it has no value
            return None
        support = self._cache.get(None)
        if support is None:
            support = self._client.kind_support(CODE_KIND, trusted=True) or KindSupport(workers=0, outdated=0)
            self._cache[None] = support
        worker = result.manifest.worker  # the root has verified this
        if support.trusted_addresses is not None:
            if worker in support.trusted_addresses:
                return None
            return f"their worker {shorten_address(worker)} is no longer trusted"
        if any(instance.partition("/")[0] == worker for instance in support.instances):  # 0.4.0 lists only these
            return None
        return f"their worker {shorten_address(worker)} is offline or no longer trusted"


class Replay:
    """The finisher of calls that have valid attempts. Its own thread runs the program's callbacks."""

    def __init__(self, place: OtherMachines | ThisMachine, scheduler: Scheduler, recorder: Recorder, run: Run) -> None:
        self._place: Final = place
        self._scheduler: Final = scheduler
        self._recorder: Final = recorder
        self._client: Final = run.client
        self._is_local: Final = isinstance(place, ThisMachine)
        #: Guards the next two attributes.
        self._changed: Final = threading.Condition()
        self._claims: list[Call] = []
        self._is_running = False
        self._has_new_calls = False
        self._outcomes: Final[LRUCache[TaskKey, Outcomes | None]] = LRUCache(_CACHED_RESULTS)
        self._trust: Final = _TrustCheck(run.client) if place.job_options.trusted_only else None
        self._objections: Final[dict[TaskKey, str]] = {}
        _earlier.load(run.client, recorder.runs.jobs, can_adopt=not self._is_local)

    def add(self, calls: Sequence[Call]) -> None:
        """Schedule some calls. Those without an earlier result go on to the scheduler, in their order."""
        self._scheduler.reserve(len(calls))
        _earlier.claimed.update(attempt.task for call in calls for attempt in call.attempts)
        with self._changed:
            self._claims += calls
            self._changed.notify()
            if not self._is_running:
                threading.Thread(target=self._run, name="pool_replay", daemon=True).start()
                self._is_running = True

    def _run(self) -> None:
        adopted: list[Call] = []
        while True:
            with self._changed:
                has_paused = not self._changed.wait_for(lambda: self._claims, _POLL_S)
            if has_paused and self._has_new_calls:  # the program has passed the end of the earlier runs
                with contextlib.suppress(Exception):  # those tasks only waste time, but this thread must survive
                    _earlier.cancel_unclaimed(self._client)
            with self._changed:
                calls = [*adopted, *self._claims]
                self._claims = []
                if not calls:
                    self._is_running = False
                    return
            adopted = self._settle(collections.deque(calls))

    def _settle(self, calls: collections.deque[Call]) -> list[Call]:
        """Finish or pass on some calls, and return those whose earlier tasks are still running."""
        adopted = []
        unfinished = []
        try:
            _earlier.refresh(self._client)
            running = set(_earlier.running)
            while calls and not self._scheduler.is_terminated:
                call = calls[0]  # after an error, it goes to the scheduler with the others
                found = self._find_result(call) if call.is_wanted else None
                if found is not None:
                    self._deliver(call, *found)
                elif call.is_wanted and any(attempt.task in running for attempt in call.attempts):
                    adopted.append(call)
                else:
                    unfinished.append(call)
                calls.popleft()
            self._has_new_calls |= not all(call.attempts for call in unfinished)
        except BaseException as exc:  # noqa: BLE001 -- no call may be left waiting
            if not self._scheduler.is_terminated:
                explain(f"their results cannot be read ({exc})", calls[0].context.route.name if calls else None)
        finally:
            self._scheduler.add([*unfinished, *calls], is_reserved=True)
        return adopted

    def _find_result(self, call: Call) -> tuple[Attempt, Outcomes] | None:
        runs = self._recorder.runs
        reason = None
        for attempt in call.attempts:
            outcomes = self._fetch(call, attempt.task)
            if outcomes is not None and outcomes.has_value(attempt.place):
                if name := self._recorder.find_replaced_input(attempt, outcomes.result):
                    reason = f"{name} has changed"
                elif self._is_local and not runs.local_tasks.is_complete(attempt.task):
                    reason = "their output was not recorded"
                else:
                    return attempt, outcomes
            elif attempt.task in self._objections:
                reason = self._objections[attempt.task]
            elif attempt.task in runs.delivered and (outcomes is None or attempt.place < outcomes.count):
                reason = "they failed" if attempt.task in _earlier.tasks else "the root no longer has their results"
        if reason is not None:
            explain(reason, call.context.route.name)
            with LOCK:
                runs.history.set_repeated(call.id, is_repeated=False)
        self._recorder.warn_of_appends(call.attempts)
        return None

    def _fetch(self, call: Call, task: TaskKey) -> Outcomes | None:
        if task in _earlier.running:
            return None
        if task not in self._outcomes:
            self._outcomes[task] = None
            result = self._client.result(_earlier.tasks[task], raw=True) if task in _earlier.tasks else None
            if result is None or result.status is not Status.COMPLETED:
                return None
            if self._trust is not None and (objection := self._trust.find_objection(result)):
                self._objections[task] = objection
            elif variable := call.context.route.find_missed_variable(result):
                self._objections[task] = f"they need the variable {variable}"
            else:
                call.context.route.review(result)  # its warnings still apply
                self._outcomes[task] = Outcomes(call.context.route, result, self._place.stream)
        return self._outcomes[task]

    def _deliver(self, call: Call, attempt: Attempt, outcomes: Outcomes) -> None:
        runs = self._recorder.runs
        if attempt.task not in runs.delivered:
            runs.delivered.add(attempt.task)
            self._recorder.record_delivered(attempt.task, attempt.position, outcomes.result)
        if self._is_local:
            NOTICES.add(_LOCAL_NOTICE)
            runs.local_tasks.print_output(attempt.task, attempt.place)
        count_reused()
        self._scheduler.deliver(call, build_reader(call, outcomes, attempt.place, runs.history, is_reused=True))
        self._scheduler.reserve(-1)
