"""A simulated swarm without fault injection, for forecasts and benchmarks.

The caller defines sites, submits tasks and inspects their grant and completion times. Invariants are still checked, so
a grant that exceeds a rate limit raises ``InvariantError``.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import structlog

from harness.ledger import START, World, new_task
from harness.simulation.invariants import InvariantChecker, RateLimitModel
from harness.simulation.network import Network, NetworkConditions
from harness.simulation.root import Root
from harness.simulation.sites import SimulatedSite, Sites
from harness.simulation.time import Timeline
from harness.simulation.worker import Worker
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import LedgerEvent, Submit
from rendezvous.ledger.settings import LedgerSettings
from swarm import __version__
from swarm.model import TaskId, Transition
from swarm.wire import Announcement, Hello

__all__ = ["FOREVER_S", "Fleet", "Recorder", "open_fleet"]

#: Tasks per submission.
CHUNK: Final = 1_000
#: Long enough that no task expires.
FOREVER_S: Final = 10 * 365 * 86_400.0
#: The mean network latency.
DELAY_S: Final = 0.02


class Recorder(InvariantChecker):
    """An invariant checker that also records when each task was submitted, first granted and completed."""

    def __init__(self, rate_limits: dict[str, RateLimitModel]) -> None:
        super().__init__(rate_limits)
        self.submitted_at: Final[dict[TaskId, float]] = {}
        self.granted_at: Final[dict[TaskId, float]] = {}
        self.completed_at: Final[dict[TaskId, float]] = {}
        self.host_of: Final[dict[TaskId, str]] = {}

    def check_events(self, events: list[LedgerEvent]) -> None:
        for event in events:
            if event.id > self.last_event:
                at = event.at - START
                if event.move is Transition.SUBMIT:
                    self.submitted_at[event.task] = at
                    self.host_of[event.task] = event.host
                elif event.move is Transition.GRANT:
                    self.granted_at.setdefault(event.task, at)
                elif event.move is Transition.COMPLETE:
                    self.completed_at[event.task] = at
        super().check_events(events)


class Fleet:
    """A root and its workers in virtual time.

    Args:
        database: an empty ledger file for this swarm's exclusive use.
        sites: the sites to crawl.
        settings: the ledger's settings.
        workers: the number of honest workers. They join during the first second.
        slots: the number of slots per worker.
        liars: the number of additional, dishonest workers.
        eternal: liars report the longest possible ``Retry-After``.
        seed: the random seed.
    """

    def __init__(
        self,
        database: Path,
        sites: Sequence[SimulatedSite],
        settings: LedgerSettings,
        *,
        workers: int,
        slots: int,
        liars: int = 0,
        eternal: bool = True,
        seed: int = 0,
    ) -> None:
        rng = random.Random(seed)
        self.rng: Final = rng
        self.timeline: Final = Timeline()
        self._network: Final = Network(self.timeline, rng, NetworkConditions(delay_s=DELAY_S))
        self.sites: Final = Sites(self.timeline, rng, list(sites))
        limits = {"rate_per_s": settings.host_rate_per_s, "burst": settings.host_burst}
        self.recorder: Final = Recorder({site.name: RateLimitModel(**limits) for site in sites})
        self.world: Final = World(database, settings)
        self.workers: Final[dict[WorkerRef, Worker]] = {}
        self.root: Final = Root(
            self.world,
            self.timeline,
            rng,
            wall=lambda: START + self.timeline.now,
            checker=self.recorder,
            gossip=self._gossip,
            session=lambda _root, ref: self.workers[ref].session,
        )
        #: The number of messages that have offered each task.
        self.announced: Final[Counter[TaskId]] = Counter()
        self._jobs = 0
        for number in range(workers + liars):
            worker = self._new_worker(number, slots, lies=number >= workers, eternal=eternal)
            self.workers[worker.ref] = worker
            self.timeline.after(number / (workers + liars), worker.start)

    def _new_worker(self, number: int, slots: int, *, lies: bool, eternal: bool) -> Worker:
        ref = WorkerRef(f"0x{number:040x}", f"instance-{number}")
        return Worker(
            name=f"worker-{number}",
            ref=ref,
            slots=slots,
            timeline=self.timeline,
            network=self._network,
            sites=self.sites,
            checker=self.recorder,
            roots=(self.root,),
            rng=self.rng,
            counts=Counter(),
            hello=Hello(version=__version__, kinds={"noop": "1", "scrape": "1"}, slots=slots),
            lies=lies,
            eternal=eternal,
        )

    def _gossip(self, announcement: Announcement) -> None:
        self.announced.update(offer.id for offer in announcement.offers)
        for worker in self.workers.values():
            if worker.is_up and worker.receives_gossip:
                self._network.send(worker.name, lambda worker=worker: worker.on_announcement(announcement))

    @property
    def now(self) -> float:
        """The virtual time in seconds."""
        return self.timeline.now

    @property
    def completed(self) -> int:
        """The number of completed tasks."""
        return self.recorder.transitions[Transition.COMPLETE.value]

    def run(self, seconds: float) -> None:
        """Advance virtual time."""
        self.timeline.run_until(self.now + seconds)

    def submit(self, hosts: Sequence[str], **task: Any) -> list[TaskId]:
        """Submit one task per entry in ``hosts`` and return the IDs. Keyword arguments go to ``new_task``."""
        submitted: list[TaskId] = []
        for first in range(0, len(hosts), CHUNK):
            tasks = tuple(
                new_task(**{"kind": "scrape", "host": host, "expires_in_s": FOREVER_S, **task})
                for host in hosts[first : first + CHUNK]
            )
            self._jobs += 1
            self.root.apply(Submit(owner="owner", job=f"job-{self._jobs}", job_named=False, name=None, tasks=tasks))
            submitted += [prepared.id for prepared in tasks]
        return submitted

    def waits_s(self, tasks: Sequence[TaskId]) -> list[float]:
        """Return the sorted delays between submission and first grant, omitting tasks that were never granted."""
        granted = self.recorder.granted_at
        return sorted(granted[task] - self.recorder.submitted_at[task] for task in tasks if task in granted)


@contextmanager
def open_fleet(
    database: Path, sites: Sequence[SimulatedSite], settings: LedgerSettings, **options: Any
) -> Iterator[Fleet]:
    """Yield a fleet whose workers have joined. Its logs are suppressed, and its ledger is closed on exit."""
    with structlog.testing.capture_logs():
        fleet = Fleet(database, sites, settings, **options)
        try:
            fleet.run(2.0)
            yield fleet
        finally:
            fleet.world.close()
