"""The count of the workers that can run a pool's calls."""

from __future__ import annotations

import functools
import math
import time
from collections.abc import Callable, Sequence
from typing import Final

from swarm.apps.functions.pool.routes import format_worker_command
from swarm.apps.functions.pool.sent_code import CHECK_INTERVAL_S
from swarm.apps.programs.job.reuse import Succession
from swarm.apps.programs.job.stragglers import Stragglers
from swarm.apps.programs.notices import LOCAL_HINT, NOTICES, WAIT_HINT
from swarm.apps.programs.placement import Placement
from swarm.apps.programs.pool import PoolSettings
from swarm.client.jobs.code_workers import ACCEPT_HINT, describe_refusing_workers
from swarm.client.jobs.job_options import JobOptions
from swarm.client.jobs.runner import Run
from swarm.client.results import Result
from swarm.content.calls import CODE_KIND, ISOLATED_LABEL
from swarm.content.environment import OWN_PYTHON, PYTHON_LABEL_PREFIX, PYTHONS
from swarm.content.layout import LAYOUT_LABEL, Layout
from swarm.errors import ConfigurationError
from swarm.system.platform.resources import count_cores
from swarm.system.text import shell
from swarm.wire import MAX_REQUIRED_LABELS
from swarm.wire.workers import KindSupport

_PYTHON_LABEL: Final = PYTHON_LABEL_PREFIX + OWN_PYTHON
#: A task may require labels for Python, the layout, the processor and isolation.
_OWN_LABELS: Final = 4
#: The list of all workers costs the root more than their count.
_LISTING_INTERVAL_S: Final = 5.0


class UnsuitableWorkers(ConfigurationError):
    """The workers that accept the program's code cannot run it."""


class Census:
    """What a pool knows about the processes of its job. On the local swarm, that never changes.

    Attributes:
        size: The number of calls that can run at once, or 0 until that is known.
        round_trip_s: The time of the quickest request to the root.
        stragglers: None if calls are never copied.
        are_isolated: All suitable workers isolate their calls.
        is_in_place: Only workers that use the program's own files and environment get its tasks.
        is_full: The root may store nothing more, so further calls run on the own lane.
        lacks_python: The workers have found out that they cannot download this version of Python.
    """

    round_trip_s = 0.0
    stragglers: Stragglers | None = None
    are_isolated = False
    is_in_place = False
    is_full = False
    lacks_python = False

    def __init__(self, size: int) -> None:
        self.size = size

    def wait_for_processes(self, run: Run) -> int:
        return self.size

    def recount(self, run: Run) -> None:
        """Update the attributes while calls are running."""


class WorkerCensus(Census):
    """The workers of a permanent swarm. A pool's count of processes describes one machine.

    Attributes:
        labels: The labels that tasks require, apart from the job's.
        limit: The most calls that one worker may run at once.
    """

    round_trip_s = math.inf

    def __init__(self, pool: PoolSettings, job: JobOptions, layout: Layout) -> None:
        super().__init__(0)
        count = pool.processes.max_workers
        if count != 1 and not job.reward_wei and len(job.labels) + _OWN_LABELS <= MAX_REQUIRED_LABELS:
            self.stragglers = Stragglers()
        self.max_running: Final = 1 if count == 1 else None
        self.limit: Final = count if count is not None and 1 < count < count_cores() else None
        self.labels: tuple[str, ...] = (_PYTHON_LABEL, LAYOUT_LABEL) if layout.shared else (_PYTHON_LABEL,)
        self.succession = Succession()
        self.run: Run | None = None
        self._job: Final = job
        self._placement: Final = pool.placement
        self._shares_files: Final = bool(layout.shared)
        #: Whether each worker isolates its calls, by its address.
        self._isolation: Final[dict[str, bool]] = {}
        #: The instances of the workers that could last run the calls.
        self._suitable: set[str] = set()

    def wait_for_processes(self, run: Run) -> int:
        """Return the number of calls that can run at once.

        Raises:
            ConfigurationError: The operator does not allow sent code, or the workers that accept it are unsuitable.
        """
        self.run = run
        support = self.count_suitable(run)
        if not support.workers:
            support = self.wait_for_workers(run)
        self._record_workers(support, functools.partial(self.succession.count_workers, run.client))
        return self.size

    def wait_for_workers(self, run: Run) -> KindSupport:
        labels = self._job.labels
        listed_at = -math.inf
        while not self.count(run, labels).workers:
            command = format_worker_command("--accept-code", labels)
            if self._placement is Placement.BOTH:
                NOTICES.add(f"No worker that accepts your code is online yet. To start one, run:\n  {command}")
            else:
                NOTICES.add(
                    f"Waiting for a worker that accepts your code. To start one, run:\n  {command}\n{WAIT_HINT}"
                )
            if time.monotonic() - listed_at > _LISTING_INTERVAL_S:
                listed_at = time.monotonic()
                _name_refusing_workers(run)
            run.closed.sleep(CHECK_INTERVAL_S)
        is_trusted = self._job.trusted_only
        if is_trusted and not self.count(run, labels, trusted=True).workers:
            raise ConfigurationError(
                "this job runs only on trusted workers, but none of those accepts your code",
                hint="ask the operator to add a worker with the link from: swarm-root invite --trusted",
            )
        support = self.count(run, (*labels, _PYTHON_LABEL), trusted=is_trusted)
        if not support.workers:
            raise self.build_python_error(run)
        if self._shares_files and not (support := self.count_suitable(run)).workers:
            raise UnsuitableWorkers(
                "--read and --files need a worker with a sandbox, but all have --sandbox off", hint=LOCAL_HINT
            )
        return support

    def build_python_error(self, run: Run) -> UnsuitableWorkers:
        """Return the error for workers that lack this version of Python."""
        count = functools.partial(run.client.kind_support, CODE_KIND, trusted=self._job.trusted_only)
        labels = self._job.labels
        versions = [one for one in PYTHONS if count(labels=(*labels, PYTHON_LABEL_PREFIX + one)).workers]
        hint = f"A worker's owner can install Python {OWN_PYTHON}, and restart the worker."
        if versions:
            choice = "that version" if len(versions) == 1 else "one of those"
            hint = f"The workers have Python {', '.join(versions)}. Run your program with {choice}."
        return UnsuitableWorkers(f"no worker that accepts your code can get Python {OWN_PYTHON}", hint=hint)

    def recount(self, run: Run) -> None:
        labels = (*self._job.labels, *self.labels)
        count = functools.partial(run.client.kind_support, CODE_KIND, trusted=self._job.trusted_only)
        started_at = time.monotonic()
        support = count(labels=labels)
        # Otherwise, one slow answer at the start would keep all short maps from the workers.
        self.round_trip_s = min(self.round_trip_s, time.monotonic() - started_at)
        if support.workers:
            self.lacks_python = False
            self._record_workers(support, count)
            return
        wider = [label for label in labels if label != _PYTHON_LABEL]
        others = count(labels=wider)
        if not self._placement.falls_back:
            # The calls would fail, so a worker that is only offline, or has just returned, must not count.
            are_online = bool(self._suitable) and self._suitable <= {*others.instances}
            self.lacks_python = are_online and not count(labels=labels).workers
        else:
            # A worker that drops the label between two counts seems not to be isolated, so count those again.
            isolated = others if self.are_isolated else count(labels=[*wider, ISOLATED_LABEL])
            self.lacks_python = 0 < others.workers == isolated.workers

    def _record_workers(self, support: KindSupport, count: Callable[..., KindSupport]) -> None:
        self._suitable = {*support.instances}
        labels = (*self._job.labels, *self.labels, ISOLATED_LABEL)
        isolated = count(labels=labels, trusted=self._job.trusted_only)
        if self.stragglers is not None:
            self.stragglers.record_workers(support, isolated)
        others = {*support.instances} - {*isolated.instances}
        self.are_isolated = not others and bool(isolated.workers)
        self._isolation.update({one.partition("/")[0]: True for one in isolated.instances})
        self._isolation.update({one.partition("/")[0]: False for one in others})
        self.size = self.max_running or max(1, sum(min(cores, self.limit or cores) for cores in support.cores))

    def is_isolated(self, result: Result) -> bool:
        worker = result.worker if result.manifest is None else result.manifest.worker
        if worker not in self._isolation and self.run is not None:  # it has only just joined
            self.recount(self.run)
        return self._isolation.get(worker or "", self.are_isolated and worker is None)

    def count_suitable(self, run: Run, *labels: str) -> KindSupport:
        return self.count(run, (*self._job.labels, *self.labels, *labels), trusted=self._job.trusted_only)

    def count(self, run: Run, labels: Sequence[str], *, trusted: bool = False) -> KindSupport:
        support = self.succession.count_workers(run.client, labels, trusted=trusted)
        self.round_trip_s = min(self.round_trip_s, self.succession.round_trip_s)
        if not support.may_send_code:
            owner = shell.quote(run.client.account().owner)
            hint = f"ask the operator to run: swarm-root code allow {owner}\n{LOCAL_HINT}"
            raise ConfigurationError("the operator has not allowed you to send code", hint=hint)
        return support


def _name_refusing_workers(run: Run) -> None:
    if refusal := describe_refusing_workers(run.client.workers(), run.client.account().owner):
        NOTICES.add(f"{refusal}.\n{ACCEPT_HINT.capitalize()}.")
