"""The choice of the tasks to offer to idle workers.

It is a trial run of the scheduler. An offer therefore respects priorities, pauses, rate limits and every rule of
eligibility, and its claim is rarely refused. The trial grants nothing, but reopens queues and sets tasks aside as a
claim would.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Sequence
from typing import Final

from rendezvous.ledger.models.base import Operation, Value, WorkerRef
from rendezvous.ledger.models.ops import ProcessPoll
from rendezvous.ledger.models.rows import TaskRow, decode_requirements
from rendezvous.ledger.policy.eligibility import Requirements, WorkerFacts, check_requirements
from rendezvous.ledger.state.hosts import HostState
from rendezvous.ledger.state.job_queues import JobState
from rendezvous.ledger.state.rules import IN_GRACE
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.report import PollState
from rendezvous.ledger.tasks.scheduler import READY_REQUIREMENTS, ReadyTasks
from swarm.model import TaskId
from swarm.wire import MAX_OFFERS_PER_MESSAGE, Offer

#: Each worker in a trial can cost a few queries, so a large fleet is tried in groups until one gets offers.
WORKERS_PER_TRIAL: Final = 32


class IdleWorker(Value, frozen=True, kw_only=True):
    """A worker that can be offered up to ``limit`` tasks."""

    ref: WorkerRef
    facts: WorkerFacts
    limit: int
    #: If False, it is offered only tasks with URLs. It gets the others by push, or by asking.
    takes_only_offers: bool

    def needs_offer(self, requirements: Requirements) -> bool:
        return requirements.has_urls or self.takes_only_offers


class ChooseOffers(Operation["dict[WorkerRef, list[Offer]] | None"], frozen=True, kw_only=True):
    """Deal the tasks that can be claimed now to these workers in order, one at a time.

    The result is None if the operation must be repeated in another transaction.
    """

    workers: tuple[IdleWorker, ...]
    #: The tasks that are already on offer.
    offered: tuple[TaskId, ...] = ()


class _Trial(ReadyTasks):
    """A scheduler whose picks spend no tokens, money or shares."""

    def __init__(self, tx: Transaction, workers: Sequence[IdleWorker], offered: Sequence[TaskId]) -> None:
        self.workers: Final = {worker.ref: worker for worker in workers}
        self.polls: Final = [
            PollState(ProcessPoll(worker=worker.ref, boot="", facts=worker.facts), row)
            for worker, row in zip(workers, tx.workers(list(self.workers)), strict=True)
        ]
        super().__init__(tx, self.polls, wanted=sum(worker.limit for worker in workers), reserved=len(offered))
        self.withhold(tx.tasks_by_id(offered).values())

    def take(
        self, poll: PollState, seq: int, host: HostState, requirements: Requirements, *, job: JobState | None = None
    ) -> None:
        del job
        self.taken.add(seq)
        self._withhold_token(host)
        if self._swarm is not None and requirements.has_urls:
            self._withhold_token(self._swarm)
        self._claimants.record_pick(poll, host, requirements)

    def _list_eligible(self, poll: PollState) -> list[tuple[int, Requirements]]:
        worker = self.workers[poll.op.worker]
        return [(number, required) for number, required in super()._list_eligible(poll) if worker.needs_offer(required)]


def choose_offers(tx: Transaction, op: ChooseOffers) -> dict[WorkerRef, list[Offer]] | None:
    if tx.hosts.are_rationed:
        return None
    tx.hosts.open_due()
    if tx.rule_cache.rules.pauses.swarm is not None or tx.counter(IN_GRACE):
        return {}
    ready = [decode_requirements(key) for _, key in tx.db.rows(READY_REQUIREMENTS)]
    capable = [worker for worker in op.workers if any(_is_capable(worker, required) for required in ready)]
    if preferred := {tx.worker_by_number(required.preferred).ref for required in ready if required.preferred}:
        capable.sort(key=lambda worker: worker.ref not in preferred)  # a check must not wait for its worker's turn
    for first in range(0, len(capable), WORKERS_PER_TRIAL):
        trial = _Trial(tx, capable[first : first + WORKERS_PER_TRIAL], op.offered)
        picks = _deal(trial)
        trial.release_tokens()
        if picks:
            offers: dict[WorkerRef, list[Offer]] = {}
            for row in tx.tasks(list(picks)):
                offers.setdefault(picks[row.seq], []).append(_build_offer(row))
            return offers
    return {}


def _is_capable(worker: IdleWorker, requirements: Requirements) -> bool:
    if requirements.parked or not worker.needs_offer(requirements):
        return False
    return check_requirements(requirements, worker.facts) is None


def _deal(trial: _Trial) -> dict[int, WorkerRef]:
    """Give each worker in turn its best task, and return the worker for each task number."""
    picks: dict[int, WorkerRef] = {}
    counts: Counter[WorkerRef] = Counter()
    waiting = deque(trial.polls)
    while waiting and len(picks) < MAX_OFFERS_PER_MESSAGE:
        poll = waiting.popleft()
        seq = trial.best(poll)
        if seq is None:
            continue
        ref = picks[seq] = poll.op.worker
        counts[ref] += 1
        if counts[ref] < trial.workers[ref].limit:
            waiting.append(poll)
    return picks


def _build_offer(row: TaskRow) -> Offer:
    return Offer(
        id=row.id,
        kind=row.requirements.kind,
        host=row.host_name,
        priority=row.priority,
        tier=row.requirements.tier,
        reward_wei=row.reward_wei,
        requires=row.requirements.requires,
    )
