"""The writer's in-memory scheduling state. It is not stored, and workers' polls rebuild it after a restart.

This is separate from the API server's ``rendezvous.fleet.registry``. It belongs to the writer thread, uses ledger time
and changes only through operations, so the ledger schedules deterministically and works without an API server.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from cachetools import LRUCache

from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.policy.eligibility import Requirements, WorkerFacts, check_requirements
from rendezvous.ledger.policy.order import Shares
from rendezvous.ledger.policy.programs import LocalPrograms
from rendezvous.ledger.policy.resources import RoomKeepers
from rendezvous.ledger.policy.versions import WORKER

#: A worker is live for three 10-second heartbeat intervals after its last poll.
LIVE_S: Final = 30.0
#: A stalled worker that claims the tasks of its held results polls several times within this time.
_FINISHING_S: Final = 5.0
#: The maximum number of version combinations counted between two sweeps.
MAX_TALLIES: Final = 1_000
#: Forgetting a proven worker costs only the confirmation of an exception.
_MAX_PROVEN: Final = 50_000
#: The state of a job matters only while it runs.
_MAX_JOBS: Final = 128


def declines(facts: WorkerFacts, host: str | None) -> bool:
    """Return whether a worker declines a host, or any host if none is given."""
    if facts.filter is None or not host:
        return facts.has_host_rules
    return facts.filter.check_host(host) is not None


class LiveWorkers:
    """The live workers' capabilities, and the scheduler state that persists between transactions."""

    def __init__(self, tier_shares: Mapping[str, float], programs: LocalPrograms | None = None) -> None:
        self._programs: Final = programs or LocalPrograms()
        self.shares: Final = Shares(tier_shares)
        self.room_keepers: Final = RoomKeepers()
        #: Each worker's accepted results since its budget last changed or the root started.
        self.accepted: Final[dict[int, int]] = {}
        #: The (job, fault scope, worker) of recent results. Each is also stored with None, which means any job.
        self.proven: Final[LRUCache[tuple[int | None, str | None, WorkerRef], bool]] = LRUCache(_MAX_PROVEN)
        #: What the judges remember of recent jobs, by their numbers.
        self.job_states: Final[LRUCache[int, Any]] = LRUCache(_MAX_JOBS)
        #: The time of this root's start or the end of its last stall, and that by which workers should be back.
        self.resumed_at = 0.0
        self.reconnect_by: float | None = None
        #: [done, failed] counts by (kind, worker release, executor version). Sweeps save them, so counts since the last
        #: sweep are lost on exit.
        self.tally: dict[tuple[str, str, str], list[int]] = {}
        #: The cache expiry time and the lease duration, by task kind.
        self.leases_s: Final[dict[str, tuple[float, float]]] = {}
        self._last_polls: dict[WorkerRef, tuple[WorkerFacts, float]] = {}
        self._finishing: dict[WorkerRef, float] = {}
        #: The fraction of recent tasks that were slow, for hosts that had any (``slow_hosts``).
        self.slow_shares: Final[dict[int, float]] = {}
        #: The fences of each worker's long-running leases at its last poll.
        self.old_leases: Final[dict[WorkerRef, frozenset[int]]] = {}
        #: The time of the last check, and the requirements that had ready tasks on hosts that aren't slow.
        self.other_work: tuple[float, Sequence[tuple[int, Requirements]]] | None = None

    @property
    def size(self) -> int:
        """The number of workers that have polled recently."""
        return len(self._last_polls)

    def record_poll(self, worker: WorkerRef, facts: WorkerFacts, *, now: float) -> None:
        self._last_polls[worker] = (facts, now)

    def record_heartbeat(self, worker: WorkerRef, *, at: float) -> None:
        """Refresh a known worker's poll time without changing its capabilities."""
        known = self._last_polls.get(worker)
        if known is not None and known[1] < at:
            self._last_polls[worker] = (known[0], at)

    def merge_remote(self, workers: Iterable[tuple[WorkerRef, WorkerFacts, float]]) -> None:
        """Record polls handled by other roots, unless a more recent one is known."""
        for worker, facts, at in workers:
            known = self._last_polls.get(worker)
            if known is None or known[1] < at:
                self._last_polls[worker] = (facts, at)

    def shift(self, by_s: float) -> None:
        """Adjust to a jump of ledger time."""
        self._last_polls = {ref: (facts, at + by_s) for ref, (facts, at) in self._last_polls.items()}
        if self.reconnect_by is not None:
            self.resumed_at += by_s
            self.reconnect_by += by_s
        self.leases_s.clear()
        self.other_work = None

    def remove(self, worker: WorkerRef) -> None:
        """Drop a worker that was removed."""
        self._last_polls.pop(worker, None)
        self.old_leases.pop(worker, None)

    def evict_silent(self, *, now: float) -> None:
        """Drop workers that are no longer live."""
        self._last_polls = {ref: poll for ref, poll in self._last_polls.items() if now - poll[1] <= LIVE_S}
        for silent in self.old_leases.keys() - self._last_polls.keys():
            del self.old_leases[silent]

    def count(self, outcomes: Iterable[tuple[str, Mapping[str, str], bool]]) -> None:
        """Count the task outcomes of a committed transaction."""
        for kind, versions, done in outcomes:
            key = (kind, versions.get(WORKER, ""), versions.get(kind, ""))
            counts = self.tally.get(key)
            if counts is None:
                if len(self.tally) >= MAX_TALLIES:
                    continue
                counts = self.tally[key] = [0, 0]
            counts[0 if done else 1] += 1

    def is_offline(self, worker: WorkerRef | None, *, now: float) -> bool:
        """Return whether a worker is silent, although it has had time to reconnect."""
        if self.reconnect_by is None or now < self.reconnect_by:
            return False
        return worker not in self._last_polls or now - self._last_polls[worker][1] > LIVE_S

    def record_finishing(self, worker: WorkerRef, *, now: float) -> None:
        self._finishing[worker] = now

    def list_finishing(self, *, now: float) -> list[WorkerRef]:
        """Return the workers that take no new tasks, but still claim those whose results they hold."""
        self._finishing = {ref: at for ref, at in self._finishing.items() if 0 <= now - at <= _FINISHING_S}
        return list(self._finishing)

    def eligible(self, requirements: Requirements, *, now: float) -> list[WorkerRef]:
        """Return the live workers that meet the requirements."""
        return [ref for ref, _ in self.iter_eligible(requirements, now=now)]

    def iter_eligible(
        self, requirements: Requirements, *, now: float, among: Iterable[WorkerRef] | None = None
    ) -> Iterator[tuple[WorkerRef, WorkerFacts]]:
        """Yield the same workers with their capabilities, or only those that are also in ``among``."""
        for ref, (facts, at) in self._list_interchangeable(among):
            if now - at <= LIVE_S and not facts.is_off_duty and check_requirements(requirements, facts) is None:
                yield ref, facts

    def _list_interchangeable(
        self, among: Iterable[WorkerRef] | None = None
    ) -> Iterator[tuple[WorkerRef, tuple[WorkerFacts, float]]]:
        """Yield the last polls of the workers that can take over each other's tasks."""
        for ref in self._last_polls if among is None else among:
            if ref in self._last_polls and self._programs.runs_every_job(ref.address):
                yield ref, self._last_polls[ref]
