"""The division of one worker's cores between jobs. This module gathers the facts for ``policy.shares``."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from typing import Final, NamedTuple

from rendezvous.ledger.policy.eligibility import Requirements, WorkerFacts
from rendezvous.ledger.policy.shares import PREFETCH_S, Contender, choose_contender
from rendezvous.ledger.state.job_queues import HoldingState, JobState
from rendezvous.ledger.state.transaction import Transaction
from swarm.content.calls import LOCAL_KIND

#: The next task of a queue, as (rank, seq, queue number).
HeapEntry = tuple[float, int, int]
Heap = list[HeapEntry]


class Head(NamedTuple):
    """The queue of one job, or the shared queues of a set of requirements."""

    heap: Heap
    requirements: Requirements
    job: JobState | None = None

    @property
    def rank(self) -> tuple[float, int]:
        return self.heap[0][:2]


def is_divided(requirements: Requirements, facts: WorkerFacts) -> bool:
    """Return whether these tasks are confined to their job's cores. A local pool's calls start in order instead."""
    return requirements.rules.uses_process and requirements.kind != LOCAL_KIND and facts.resources is not None


class WorkerShares:
    """A worker's holdings while the scheduler serves it.

    Creating it frees the cores whose calls have ended. Until then they count as held, so that two workers that poll
    together do not swap their jobs.
    """

    def __init__(self, tx: Transaction, worker: int, facts: WorkerFacts) -> None:
        self._jobs: Final = tx.job_queues
        self._now: Final = tx.now
        self._facts: Final = facts
        self._cores: Final = facts.resources.cores if facts.resources else 0
        self._finished: Final = facts.limits.finished_calls if facts.limits else {}
        self._holdings: Final = self._jobs.get_holdings(worker)
        #: Whether each queue's job would get a core back. That does not change once all cores are held.
        self._keeps_cores: Final[dict[int, bool]] = {}
        self._jobs.load(job for job, _ in self._holdings)
        for holding in self._holdings.values():
            self._jobs.resize(holding, min(holding.cores, self._count_unfinished(holding)))

    def _count_unfinished(self, holding: HoldingState) -> int:
        finished = self._finished.get(self._jobs.get(holding.job).id, 0) if holding.is_call else 0
        return max(0, holding.leased - finished)

    def count_waiting(self) -> int:
        """Return the number of prefetched calls."""
        return sum(self._count_unfinished(holding) - holding.cores for holding in self._holdings.values())

    def must_wait(self, requirements: Requirements) -> bool:
        """Return whether a task would find no free core."""
        return is_divided(requirements, self._facts) and self._cores <= sum(
            holding.cores for holding in self._holdings.values() if holding.is_call
        )

    def may_prefetch(self, job: JobState) -> bool:
        """Return whether a job's next call would soon get one of its cores. Workers limit the total themselves."""
        holding = self._holdings.get((job.n, True))
        if holding is None or not holding.cores or job.requester.max_cores is not None:
            return False
        queued_s = (self._count_unfinished(holding) + 1) * holding.call_s
        return holding.cores >= self._cores or 0 < queued_s <= holding.cores * PREFETCH_S

    def choose_prefetch(self, heads: Sequence[Head]) -> list[Head]:
        """Return the call to queue on a busy worker, if any. A job that owes a core gets none, so that it frees one."""
        depths = []
        for head in heads:
            if head.job is None or not self.may_prefetch(head.job):
                continue
            queue = head.heap[0][-1]
            if queue not in self._keeps_cores:
                self._keeps_cores[queue] = self.choose(heads, freed_by=head.job).job is head.job
            if self._keeps_cores[queue]:
                holding = self._holdings[head.job.n, True]
                depths.append((holding.leased / holding.cores, head.rank, head))
        return [min(depths)[-1]] if depths else []

    def choose(self, heads: Sequence[Head], *, freed_by: JobState | None = None) -> Head:
        """Return the queue that gets a free core, or that would get one if a job freed it."""
        if len(heads) == 1:
            return heads[0]
        by_requester: defaultdict[str | None, dict[Contender, Head]] = defaultdict(dict)
        next_of_job = {head.job: head for head in sorted(heads, key=lambda head: head.rank, reverse=True)}
        for head in next_of_job.values():
            by_requester[head.requirements.owner][self._describe(head, freed_by, as_requester=False)] = head
        winners = (
            jobs[choose_contender(list(jobs), are_requesters=False, now=self._now)] for jobs in by_requester.values()
        )
        requesters = {self._describe(head, freed_by, as_requester=True): head for head in winners}
        return requesters[choose_contender(list(requesters), are_requesters=True, now=self._now)]

    def _describe(self, head: Head, freed_by: JobState | None, *, as_requester: bool) -> Contender:
        job, is_call = head.job, head.requirements.rules.uses_process
        assert job is not None  # noqa: S101 -- only such queues have a priority
        party = job.requester if as_requester else job
        is_freeing = freed_by is not None and party in (freed_by, freed_by.requester)
        holding = self._holdings.get((job.n, is_call))
        return Contender(
            cores=self._jobs.count_cores(job.requester.name if as_requester else job.n, is_call=is_call) - is_freeing,
            turn_s=party.turn_s,
            needs_start=job is not freed_by and (holding is None or holding.cores >= holding.stored_cores),
            rank=head.rank,
            size=head.requirements.cores,
            stays_since=holding.since if holding and is_call and holding.is_staying(self._now) else None,
            is_new=job.is_new,
            may_exclude=holding is not None and holding.may_exclude(self._now),
        )
