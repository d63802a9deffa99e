"""The backend of ``swarm why``: a read-only run of the scheduler that explains why a task is not being granted."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from rendezvous.ledger.db.reading import ReadingDatabase
from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import ProcessPoll
from rendezvous.ledger.models.rows import decode_requirements
from rendezvous.ledger.payments import open_money
from rendezvous.ledger.policy.eligibility import Requirements, WorkerFacts, check_requirements
from rendezvous.ledger.settings import LedgerSettings
from rendezvous.ledger.state.read_only import read_only_transaction
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.report import PollState
from rendezvous.ledger.tasks.scheduler import READY_REQUIREMENTS, ReadyTasks
from swarm.model import Refusal, TaskId

#: Counting stops here, because a job may have millions of waiting tasks.
MAX_COUNTED: Final = 10_000
_EARLIER_TASKS: Final = Sql("""
    SELECT count(*) FROM (
        SELECT 1 FROM tasks WHERE lane = :lane AND status = 'pending'
        AND (rank, seq) < (SELECT rank, seq FROM tasks WHERE seq = :seq) ORDER BY rank, seq LIMIT :limit) AS earlier
""")
_WAITING_JOBS: Final = Sql("""
    SELECT job, ready_count FROM lanes WHERE demand = :demand AND head_seq IS NOT NULL AND opens_at IS NULL
""")


class Competition(NamedTuple):
    """The work that a task without URLs must wait for, on the workers that can run it.

    Attributes:
        earlier_tasks: the tasks before it in its job's queue, up to ``MAX_COUNTED``.
        urgent_tasks: the tasks of its tier that have a higher priority.
        own_jobs: its requester's other jobs that compete with it.
        requesters: the other requesters that do.
    """

    earlier_tasks: int
    urgent_tasks: int
    own_jobs: int
    requesters: int


def explain_refusals(
    database: ReadingDatabase,
    task: TaskId,
    workers: Sequence[tuple[WorkerRef, WorkerFacts]],
    *,
    settings: LedgerSettings,
    now: float,
) -> list[tuple[WorkerRef, Refusal | None]]:
    """Return each worker with the reason why it may not have the task, or None if it may."""
    tx = read_only_transaction(database, settings=settings, now=now, open_money=open_money)
    row = tx.tasks_by_id([task]).get(task)
    if row is None or not workers:
        return []
    for ref, facts in workers:
        tx.fleet.record_poll(ref, facts, now=now)
    polls = [
        PollState(ProcessPoll(worker=ref, boot="", facts=facts), worker)
        for (ref, facts), worker in zip(workers, tx.workers([ref for ref, _ in workers]), strict=True)
    ]
    ready = ReadyTasks(tx, polls, wanted=1)
    return [(poll.op.worker, ready.refusal(poll, row)) for poll in polls]


def find_competition(
    database: ReadingDatabase, task: TaskId, workers: Sequence[WorkerFacts], *, settings: LedgerSettings, now: float
) -> Competition | None:
    """Return what is ahead of a pending task, or None if it has URLs."""
    tx = read_only_transaction(database, settings=settings, now=now)
    row = tx.tasks_by_id([task]).get(task)
    if row is None or row.requirements.priority is None:
        return None
    urgent_tasks = 0
    own_jobs: set[int] = set()
    requesters: set[str | None] = set()
    for number, other in _list_rivals(tx, row.requirements, workers):
        is_same_tier = other.tier == row.requirements.tier
        if is_same_tier and other.priority != row.priority:
            if (other.priority or 0) > row.priority:
                urgent_tasks += sum(count for _, count in tx.db.rows(_WAITING_JOBS, demand=number))
        elif other.owner == row.owner:
            own_jobs.update(job for job, _ in tx.db.rows(_WAITING_JOBS, demand=number))
        else:
            requesters.add(other.owner)
    ((earlier_tasks,),) = tx.db.rows(_EARLIER_TASKS, lane=row.lane, seq=row.seq, limit=MAX_COUNTED)
    return Competition(earlier_tasks, urgent_tasks, len(own_jobs - {row.job}), len(requesters))


def _list_rivals(
    tx: Transaction, requirements: Requirements, workers: Sequence[WorkerFacts]
) -> Iterator[tuple[int, Requirements]]:
    """Yield the requirements of the ready tasks that share the workers which meet the given ones."""
    capable = [facts for facts in workers if check_requirements(requirements, facts) is None]
    for number, key in tx.db.rows(READY_REQUIREMENTS):
        other = decode_requirements(key)
        if other.priority is None or other.parked:
            continue
        if any(check_requirements(other, facts) is None for facts in capable):
            yield number, other
