"""The choice of the tasks that get a copy, because their workers are offline or slow."""

from __future__ import annotations

import collections
import statistics
import time
from collections.abc import Mapping
from typing import Final

from swarm.client.jobs.runner import Run
from swarm.client.results import Result
from swarm.model import Status, TaskId
from swarm.wire import TaskView
from swarm.wire.workers import KindSupport

#: A copy starts from the beginning, so it would rarely overtake a worker that is less slow.
_SLOW_FACTOR: Final = 3
#: A task that takes less than this is not worth a copy.
_MIN_LATE_S: Final = 1.0
_SAMPLES: Final = 5
#: Listing tasks costs the root more than counting workers, so that waits for this share of the time without a result.
_PAUSE_SHARE: Final = 0.1


class Stragglers:
    """The speed and the presence of a job's workers."""

    def __init__(self) -> None:
        #: The durations of the last calls, by function and worker's address.
        self._durations: Final[dict[str, dict[str, list[float]]]] = collections.defaultdict(dict)
        #: The workers that have been seen to isolate their calls, as in ``KindSupport.instances``.
        self._isolated: Final[set[str]] = set()
        self._online: set[str] = set()
        #: The time of the last result, on the ledger's clock and on ours.
        self._last_result = (0.0, time.monotonic())
        self._checked_at = 0.0

    def record_workers(self, everyone: KindSupport, isolated: KindSupport) -> None:
        self._online = set(everyone.instances)
        self._isolated.difference_update(everyone.instances)
        self._isolated.update(isolated.instances)

    def record_result(self, function: str, result: Result, calls: int) -> None:
        if result.manifest is not None and calls:
            durations = self._durations[function]
            worker = result.manifest.worker
            durations[worker] = [result.manifest.outcomes[0].took_s / calls, *durations.get(worker, ())][:_SAMPLES]
            self._last_result = (result.finished_at or 0.0, time.monotonic())

    def select(self, run: Run, tasks: Mapping[TaskId, tuple[str, int]], idle: int) -> dict[TaskId, tuple[str, ...]]:
        """Return the tasks to copy, each with the addresses of the workers that must not run the copy.

        Args:
            run: The job.
            tasks: The function and the number of calls of each task that has no copy.
            idle: The number of online processes, less that of the job's unfinished tasks.
        """
        now = time.monotonic()
        quiet_s = now - self._last_result[1]
        if not tasks or now - self._checked_at < _PAUSE_SHARE * quiet_s or not self._has_candidates(idle):
            return {}
        self._checked_at = now
        active = list(run.client.tasks(job=run.job, status=Status.ACTIVE))
        idle += sum(_name_holder(view) not in self._online for view in active)
        selected: dict[TaskId, tuple[str, ...]] = {}
        for view in active:
            holder = _name_holder(view)
            if len(selected) < idle and view.id in tasks and holder in self._isolated:
                function, calls = tasks[view.id]
                if holder not in self._online:
                    selected[view.id] = ()
                elif slow := self._check_speed(view, function, calls, self._last_result[0] + quiet_s):
                    selected[view.id] = slow
        return selected

    def _has_candidates(self, idle: int) -> bool:
        return len(self._isolated) > 1 and (idle > 0 or not self._isolated <= self._online)

    def _check_speed(self, view: TaskView, function: str, calls: int, now: float) -> tuple[str, ...]:
        """Return all slow workers if a task's is among them. Until it has a result, the task's age is its measure."""
        typical = {worker: statistics.median_low(last) for worker, last in self._durations[function].copy().items()}
        others = [call_s for worker, call_s in typical.items() if worker != view.assignee]
        age_s = now - (view.granted_at or now)
        own_s = typical.setdefault(view.assignee or "", age_s / calls)
        if not others or max(age_s, own_s * calls) < _MIN_LATE_S:
            return ()
        limit_s = _SLOW_FACTOR * statistics.median_low(others)
        return tuple(worker for worker, call_s in typical.items() if call_s > limit_s) if own_s > limit_s else ()


def _name_holder(view: TaskView) -> str:
    return f"{view.assignee}/{view.instance}"
