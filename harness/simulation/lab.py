"""A simulated swarm that several requesters share for function calls.

The workers measure how long each job occupies their processes, independently of the ledger's accounting.
"""

from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import attrs
import structlog
from msgspec.structs import replace

from harness.ledger import new_task
from harness.simulation.fleet import Fleet
from harness.simulation.invariants import InvariantError, check_ledger
from harness.simulation.root import CALL_RECORD
from harness.simulation.worker import Worker
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import Submit
from rendezvous.ledger.settings import LedgerSettings
from swarm import __version__
from swarm.content.manifest import ContentRef, Look, Manifest, UrlOutcome, encode_manifest
from swarm.ipfs.cid import raw_cid
from swarm.model import JobId, Reason, TaskId
from swarm.protocol.poll import Done, Failed, Grant
from swarm.wire import MAX_SLOTS, Hello
from swarm.wire.tasks import NO_HOST
from swarm.wire.workers import Resources
from swarm.worker.leasing.concurrency import Concurrency

KINDS: Final = {"fn.one": "1", "fn.two": "1"}
#: This mirrors ``swarm.apps.functions.children``.
MAX_WAIT_S: Final = 2.0
FAILURE_S: Final = 0.001


@attrs.frozen
class Span:
    """The time for which a call occupies a process."""

    job: JobId
    start: float
    end: float


@attrs.define(kw_only=True)
class CallWorker(Worker):
    """A worker whose ``slots`` are child processes. A call takes the ``seconds`` in its spec.

    Only one process fits on each core, and its first call takes ``load_s`` longer. A call raises an exception at once
    if the worker is broken, or with the probability ``raises`` in its spec.
    """

    spans: dict[TaskId, Span]
    is_broken: bool = False
    #: The calls that it has run, in order.
    runs: list[TaskId] = attrs.field(factory=list)
    _retries_errors: dict[TaskId, bool] = attrs.field(factory=dict)
    #: The number of processes that it has started.
    starts: int = 0
    #: The jobs of the idle processes, the least recently used first.
    _idle: list[JobId] = attrs.field(factory=list)
    _job_cores: dict[JobId, int] = attrs.field(factory=dict)

    def _begin(self, grant: Grant) -> None:
        self._job_cores[grant.task.job] = grant.task.job_cores or self.slots
        super()._begin(grant)
        self._later(MAX_WAIT_S, lambda: self._release_if_waiting(grant))

    def _fill_slots(self) -> None:
        running = Counter(grant.task.job for grant in self._running.values())
        for grant in list(self._queue):
            job = grant.task.job
            if len(self._running) < self.slots and running[job] < self._job_cores[job]:
                self._queue.remove(grant)
                if self.state.leases.started(grant.fence):
                    running[job] += 1
                    self._running[grant.fence] = grant
                    self._run(grant, 0)

    def _take_process(self, grant: Grant) -> float:
        """Return the time that a call needs to get a process."""
        if grant.task.job in self._idle:
            self._idle.remove(grant.task.job)
            return 0.0
        if len(self._idle) + len(self._running) > self.slots:
            del self._idle[0]
        self.starts += 1
        return float(grant.task.spec.get("load_s", 0.0))

    def _finish(self, grant: Grant, reason: str | None, retry_after_s: float | None, look: Look | None = None) -> None:
        if reason is None and grant.fence in self._running:
            self._idle.append(grant.task.job)
        super()._finish(grant, reason, retry_after_s, look)

    def _release_if_waiting(self, grant: Grant) -> None:
        if grant in self._queue:
            self._apply(self.state.leases.release(grant.fence, self.now))
            self._step()

    def _run(self, grant: Grant, index: int) -> None:
        spec = grant.task.spec
        self.runs.append(grant.task.id)
        if self.is_broken or ("raises" in spec and self.rng.random() < spec["raises"]):
            self._retries_errors[grant.task.id] = spec.get("retries_errors", False)
            self._later(FAILURE_S, lambda: self._finish(grant, Reason.EXECUTOR_ERROR, None))
            return
        seconds = spec["seconds"] + self._take_process(grant)
        self.spans[grant.task.id] = Span(grant.task.job, self.now, self.now + seconds)
        self._later(seconds, lambda: self._finish(grant, None, None))

    def _report(self, report: Done | Failed) -> None:
        if isinstance(report, Failed):
            report = replace(report, retryable=self._retries_errors[report.task], ran_s=FAILURE_S)
        super()._report(report)

    def _build_result(self, task: TaskId, fence: int, kind: str, look: Look | None = None) -> Done:
        span = self.spans[task]
        record = ContentRef(raw_cid(CALL_RECORD), len(CALL_RECORD))
        outcome = UrlOutcome(url="", records=record, record_count=1, took_s=span.end - span.start)
        body = encode_manifest(Manifest(task=task, worker=self.ref.address, kind=kind, outcomes=(outcome,)))
        return Done(task=task, fence=fence, cid=raw_cid(body), manifest=body)


class Lab(Fleet):
    """A fleet of workers that run functions."""

    def __init__(self, database: Path, *, workers: int, processes: int, seed: int = 0) -> None:
        self.spans: Final[dict[TaskId, Span]] = {}
        self.processes: Final = workers * processes
        super().__init__(database, (), LedgerSettings(), workers=workers, slots=processes, seed=seed)

    def _new_worker(self, number: int, slots: int, *, lies: bool, eternal: bool) -> Worker:
        return CallWorker(
            name=f"worker-{number}",
            ref=WorkerRef(f"0x{number:040x}", f"instance-{number}"),
            slots=slots,
            timeline=self.timeline,
            network=self._network,
            sites=self.sites,
            checker=self.recorder,
            roots=(self.root,),
            rng=self.rng,
            counts=Counter(),
            hello=Hello(version=__version__, kinds=KINDS, slots=MAX_SLOTS, resources=Resources(slots)),
            concurrency=Concurrency(requests=MAX_SLOTS, processes=slots),
            spans=self.spans,
        )

    def call(
        self,
        job: JobId,
        durations_s: Iterable[float],
        *,
        max_running: int | None = None,
        spec: Mapping[str, Any] | None = None,
        **task: Any,
    ) -> list[TaskId]:
        """Submit calls to a job such as ``alice/1``, which belongs to the requester before the slash."""
        if max_running is not None:
            self.recorder.job_limits[job] = max_running
        fields = {"kind": "fn.one", "urls": (), "host": NO_HOST, "max_run_s": 86_400.0, **task}
        tasks = tuple(new_task(spec={"seconds": seconds, **(spec or {})}, **fields) for seconds in durations_s)
        owner = job.partition("/")[0]
        self.root.apply(Submit(owner=owner, job=job, job_named=False, name=None, tasks=tasks, max_running=max_running))
        return [task.id for task in tasks]

    def measure_share(self, prefix: str, *, since: float) -> float:
        """Return the fraction of the processes' time that the jobs with this prefix have used."""
        spans = (span for span in self.spans.values() if span.job.startswith(prefix))
        used_s = sum(max(0.0, min(span.end, self.now) - max(span.start, since)) for span in spans)
        return used_s / (self.processes * (self.now - since))

    def count_most_cores(self, prefix: str) -> int:
        """Return the most calls that the jobs with this prefix have run at once."""
        spans = [span for span in self.spans.values() if span.job.startswith(prefix)]
        changes = sorted(change for span in spans for change in ((span.start, 1), (span.end - 1e-6, -1)))
        return max(itertools.accumulate(step for _, step in changes))

    def check_shares(self, expected: Mapping[str, float], *, for_s: float, tolerance: float = 0.1) -> None:
        """Run for a while, and check each prefix's share of the processes' time."""
        since = self.now
        self.run(for_s)
        shares = {prefix: round(self.measure_share(prefix, since=since), 2) for prefix in expected}
        if any(abs(shares[prefix] - expected[prefix]) > tolerance for prefix in expected):
            raise InvariantError(f"the shares of the workers' time are {shares} instead of {expected}")


@contextmanager
def open_lab(database: Path, **options: Any) -> Iterator[Lab]:
    """Yield a lab whose workers have joined, and check its ledger at the end."""
    with structlog.testing.capture_logs():
        lab = Lab(database, **options)
        try:
            lab.run(5.0)
            yield lab
            check_ledger(lab.world, lab.recorder)
        finally:
            lab.world.close()
