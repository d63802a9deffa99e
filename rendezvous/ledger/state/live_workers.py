"""What workers said they are, and when they last did. It never was in the database: a restart knows it a beat later."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from rendezvous.ledger.models.base import WorkerFacts, WorkerRef
from rendezvous.policy.eligibility import Demand, check_demand
from rendezvous.policy.order import Shares
from rendezvous.policy.versions import WORKER

__all__ = ["LIVE_S", "Fleet"]

#: A worker is live while its last turn is at most three heartbeats of 10 s old.
LIVE_S: Final = 30.0
#: Of so many combinations of versions the outcomes are counted between two sweeps.
TALLIES_MOST: Final = 1_000


class Fleet:
    """What workers said they are, and when they last did; and which tier of work is to be served next."""

    def __init__(self, tier_shares: Mapping[str, float]) -> None:
        self.shares: Final = Shares(tier_shares)
        #: How much of each worker's work was accepted since its budget changed; a restart begins anew.
        self.accepted: Final[dict[int, int]] = {}
        #: How tasks came out, by (kind, release of the worker, version of the executor): done, failed. Written by the
        #: sweeps; what isn't by then is lost with the process.
        self.tally: dict[tuple[str, str, str], list[int]] = {}
        #: How long leases of each kind run, and until when that is cached, ledger seconds.
        self.leases_s: Final[dict[str, tuple[float, float]]] = {}
        self._said: dict[WorkerRef, tuple[WorkerFacts, float]] = {}
        #: Of hosts that had slow tasks lately: which share of their last ones was slow (``slow_hosts``).
        self.slow_shares: Final[dict[int, float]] = {}
        #: The fences of the old leases that each worker had at its last turn.
        self.old_leases: Final[dict[WorkerRef, frozenset[int]]] = {}
        #: When it was looked, which demands have work of hosts that aren't slow; and which.
        self.other_work: tuple[float, Sequence[tuple[int, Demand]]] | None = None

    def note_turn(self, worker: WorkerRef, facts: WorkerFacts, *, now: float) -> None:
        """Note a turn."""
        self._said[worker] = (facts, now)

    def note_seen(self, worker: WorkerRef, *, at: float) -> None:
        """Note that a worker spoke, and said nothing new."""
        known = self._said.get(worker)
        if known is not None and known[1] < at:
            self._said[worker] = (known[0], at)

    def note_elsewhere(self, workers: Iterable[tuple[WorkerRef, WorkerFacts, float]]) -> None:
        """Note turns that were taken elsewhere, where nothing later is known here."""
        for worker, facts, at in workers:
            known = self._said.get(worker)
            if known is None or known[1] < at:
                self._said[worker] = (facts, at)

    def forget(self, worker: WorkerRef) -> None:
        """Drop a worker that was removed."""
        self._said.pop(worker, None)
        self.old_leases.pop(worker, None)

    def forget_silent(self, *, now: float) -> None:
        """Drop those that aren't live any more."""
        self._said = {ref: said for ref, said in self._said.items() if now - said[1] <= LIVE_S}
        for silent in self.old_leases.keys() - self._said.keys():
            del self.old_leases[silent]

    def count(self, outcomes: Iterable[tuple[str, Mapping[str, str], bool]]) -> None:
        """Note what came out of tasks, once that is durable."""
        for kind, versions, done in outcomes:
            key = (kind, versions.get(WORKER, ""), versions.get(kind, ""))
            counted = self.tally.get(key)
            if counted is None:
                if len(self.tally) >= TALLIES_MOST:
                    continue
                counted = self.tally[key] = [0, 0]
            counted[0 if done else 1] += 1

    def who_meet(self, demand: Demand, *, now: float) -> list[WorkerRef]:
        """The live workers that meet the demand."""
        return [
            ref for ref, (facts, at) in self._said.items() if now - at <= LIVE_S and check_demand(demand, facts) is None
        ]

    def meets(self, demand: Demand, *, but_not: Iterable[WorkerRef], now: float) -> bool:
        """Whether a live worker, none of these, meets the demand."""
        left_out = set(but_not)
        return any(
            ref not in left_out and now - at <= LIVE_S and check_demand(demand, facts) is None
            for ref, (facts, at) in self._said.items()
        )
