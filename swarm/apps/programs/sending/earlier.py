"""The results that the jobs of earlier runs have left on the root."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from cachetools import LRUCache, TTLCache, cached

from swarm.apps.programs.calls import Call
from swarm.apps.programs.files.tracking import LOCK
from swarm.apps.programs.files.versions import is_reusable
from swarm.apps.programs.job.swarms import OtherMachines, ThisMachine
from swarm.apps.programs.lanes.base import Reader
from swarm.apps.programs.lanes.job import JobLane
from swarm.apps.programs.receiving.routes import Outcomes, PickledRoute
from swarm.apps.programs.recorder import Recorder
from swarm.apps.programs.resuming.records import TaskKey
from swarm.apps.programs.resuming.runs import Attempt
from swarm.client.results import Result
from swarm.content.calls import CODE_KIND, NUMBER_KEY
from swarm.errors import ApiError
from swarm.model import TERMINAL, JobId, Status, TaskId
from swarm.system.text.ids import shorten_address
from swarm.system.text.paths import show_path
from swarm.system.text.terminal import escape_line

if TYPE_CHECKING:
    from swarm.client.client import Client

_TRUSTED_S: Final = 0.5
_CACHED_RESULTS: Final = 16


#: The earlier runs' jobs that have been listed, and their tasks. All of the program's pools share these.
_jobs: Final[set[JobId]] = set()
_tasks: Final[dict[TaskKey, TaskId]] = {}
_running: Final[set[TaskKey]] = set()
_claimed: Final[set[TaskKey]] = set()
_lock: Final = threading.RLock()


class _TrustCheck:
    """The check that a result's worker is still trusted. The root checks that only when it grants a task."""

    def __init__(self, client: Client) -> None:
        self._count_workers: Final = cached(TTLCache(1, _TRUSTED_S))(
            lambda: client.kind_support(CODE_KIND, trusted=True)
        )

    def find_objection(self, result: Result) -> str | None:
        """Return the reason why a result must not be read, if there is one."""
        if result.manifest is None:  # it has no value
            return None
        worker = result.manifest.worker  # the root has verified this
        if worker in (self._count_workers().trusted_addresses or ()):
            return None
        return f"their worker {shorten_address(worker)} is no longer trusted"


class EarlierResults:
    """One pool's reader of those results."""

    def __init__(self, swarm: OtherMachines | ThisMachine, lane: JobLane, recorder: Recorder) -> None:
        self._swarm: Final = swarm
        self._lane: Final = lane
        self._recorder: Final = recorder
        self._client: Final = lane.get_run().client
        self._is_local: Final = isinstance(swarm, ThisMachine)
        self._outcomes: Final[LRUCache[TaskKey, Outcomes | None]] = LRUCache(_CACHED_RESULTS)
        self._trust: Final = _TrustCheck(self._client) if swarm.job_options.trusted_only else None
        self._objections: Final[dict[TaskKey, str]] = {}
        #: The valid call that has written each fetched path, by the run and the path.
        self._writers: Final[dict[tuple[int, str], int]] = {}
        with _lock:
            for job in recorder.runs.jobs - _jobs:
                with contextlib.suppress(ApiError):  # it has been deleted, or belongs to another root
                    self._load_job(job, can_adopt=not (self._is_local or swarm.is_sharing))
                _jobs.add(job)

    def claim(self, calls: Iterable[Call]) -> None:
        """Keep the running tasks of some calls from being cancelled."""
        _claimed.update(attempt.task for call in calls for attempt in call.attempts)

    def list_running(self) -> set[TaskKey]:
        """Return the tasks that still run. Any that waits for another attempt is cancelled."""
        with _lock:
            jobs = {job for job, _ in _running}
            active = {view.id for job in jobs for view in self._client.tasks(job=job, status=Status.ACTIVE)}
            self._cancel({task for task in _running if _tasks[task] not in active})
            return set(_running)

    def cancel_unclaimed(self) -> None:
        with _lock:
            self._cancel(_running - _claimed)

    def find(
        self, call: Call, attempt: Attempt, verdicts: dict[TaskKey, tuple[int, bool | None]]
    ) -> Reader | str | None:
        """Return the reader of a call's earlier result, or else the reason why there is none, if it had finished.

        ``verdicts`` gets the ``count`` and ``is_unchanged`` of that result's ``Outcomes``.
        """
        runs = self._recorder.runs
        shipment = call.context.shipment
        route = self._swarm.build_reading_route(call.context) if shipment is None else shipment.route
        outcomes = self._fetch(route, attempt.task)
        if outcomes is None or not outcomes.has_value(attempt.offset):
            if attempt.task in self._objections:
                return self._objections[attempt.task]
            if attempt.task in runs.delivered and (outcomes is None or attempt.offset < outcomes.count):
                return "they failed" if attempt.task in _tasks else "the root no longer has their results"
            return None
        if objection := self._find_objection(attempt, outcomes) or self._check_fetched(call, attempt, outcomes):
            return objection
        if (self._is_local or outcomes.environment.is_in_place) and not runs.local_tasks.is_complete(attempt.task):
            return runs.local_tasks.explain_gap(attempt.task)
        if attempt.task not in runs.delivered:
            runs.delivered.add(attempt.task)
            self._recorder.record_delivered(attempt.task, attempt.position, outcomes.environment)
        verdicts[attempt.task] = outcomes.count, outcomes.is_unchanged
        return self._lane.build_reader(call, outcomes, attempt.offset, is_reused=True)

    def _find_objection(self, attempt: Attempt, outcomes: Outcomes) -> str | None:
        if outcomes.is_untrusted(attempt.offset):
            return "their host is no longer trusted"
        if name := self._recorder.find_replaced_input(attempt, outcomes.environment.read_files):
            return f"{name} has changed"
        variable = min(self._recorder.runs.changed_variables.get(attempt.run, ()), default=None)
        if variable is not None and not outcomes.environment.is_in_place:  # calls in place record those that they read
            return f"the variable {variable} has changed"
        return None

    def _check_fetched(self, call: Call, attempt: Attempt, outcomes: Outcomes) -> str | None:
        """Compare the files that an added host has fetched. The call's own changes do not count.

        Nor do those of a valid call of the same run that has created a missing path. The later calls of its process
        inherit its uses, and would otherwise run again because it has read its own output.
        """
        if (fetched := outcomes.list_fetched(attempt.offset)) is None:
            return "their host could not record which files they used"
        history = self._recorder.runs.history
        writers = {}
        for path, use, version in fetched:
            if is_reusable(path, use, version):
                continue
            key = (attempt.run, path)
            with LOCK:
                if history.is_as_written(call.id, path):
                    writers[key] = call.id
                elif version.mode or key not in self._writers or not history.is_as_written(self._writers[key], path):
                    return f"{escape_line(show_path(path))} has changed"
        self._writers.update(writers)
        return None

    def _fetch(self, route: PickledRoute, task: TaskKey) -> Outcomes | None:
        if task in _running:
            return None
        if task not in self._outcomes:
            self._outcomes[task] = None
            result = self._client.result(_tasks[task], raw=True) if task in _tasks else None
            if result is None or result.status is not Status.COMPLETED:
                return None
            if self._trust is not None and (objection := self._trust.find_objection(result)):
                self._objections[task] = objection
            elif variable := route.find_missed_variable(result):
                self._objections[task] = f"they need the variable {variable}"
            elif self._lane.has_gap(outcomes := Outcomes(route, result, self._swarm.stream)):
                self._objections[task] = "their worker lacked something that this machine has"
            else:
                self._outcomes[task] = outcomes
        return self._outcomes[task]

    def _load_job(self, job: JobId, *, can_adopt: bool) -> None:
        """List a job's tasks, cancel those that have not started, and close it."""
        unfinished = set()
        for view in self._client.tasks(job=job):
            task = (job, view.meta.get(NUMBER_KEY, -1))
            _tasks[task] = max(view.id, _tasks.get(task, ""))  # it may have been repeated with more packages
            if can_adopt and view.status == Status.ACTIVE:
                _running.add(task)
            elif view.status not in TERMINAL:
                unfinished.add(task)
        self._cancel(unfinished)
        self._client.close_job(job)

    def _cancel(self, tasks: set[TaskKey]) -> None:
        if tasks:
            self._client.cancel_tasks([_tasks[task] for task in tasks])
            _running.difference_update(tasks)
