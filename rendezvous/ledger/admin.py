"""What the operator does to the swarm: pause and resume, quarantine, pin versions, fail tasks, take leases back.

Each operation is logged with who and why: those on tasks in the tasks' histories, the others in the table ``acts``.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Final

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.admin_ops import (
    ApproveVersion,
    FailByHand,
    KeepApart,
    LiftQuarantine,
    Pause,
    Quarantine,
    Resume,
    TakeBack,
)
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import Cancel, Ended, Replay
from rendezvous.ledger.models.rows import TaskRow
from rendezvous.ledger.state.audit_log import note
from rendezvous.ledger.state.rules import APART, OPERATION
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.assignee import not_found
from rendezvous.ledger.tasks.failures import fail, give_back
from rendezvous.ledger.tasks.quarantine import requeue_held
from rendezvous.ledger.tasks.submit import holders_of, jobs_by_id, take_key
from rendezvous.policy.pauses import Scope
from rendezvous.policy.quarantine import CLEAN, check_record, lifted, quarantined
from swarm.model import TERMINAL, Actor, Move, Refusal, RefusalCode, Status, TaskId

__all__ = [
    "BATCH",
    "approve",
    "cancel",
    "fail_by_hand",
    "keep_apart",
    "lift",
    "pause",
    "quarantine",
    "replay",
    "resume",
    "take_back",
    "unpark",
]

#: Tasks that the log names of one operation; the others are in their own histories.
NAMED: Final = 3
#: How many tasks of a job one transaction handles: a few ten milliseconds of the writer.
BATCH: Final = 1_000

PUT_PAUSE: Final = Sql("""
    INSERT INTO pauses (scope, name, who, why, since) VALUES (:scope, :name, :who, :why, :now)
    ON CONFLICT (scope, name) DO UPDATE SET
        who = excluded.who, why = excluded.why, since = excluded.since, resumed_to = NULL
""")
DROP_PAUSE: Final = Sql("DELETE FROM pauses WHERE scope = :scope AND name = :name")
RESUME_JOB: Final = Sql("UPDATE pauses SET resumed_to = :resumed_to WHERE scope = 'job' AND name = :job")
RESUMED_JOBS: Final = Sql("SELECT name, resumed_to FROM pauses WHERE scope = 'job' AND resumed_to IS NOT NULL")
ARCHIVED: Final = Sql("""
    SELECT archive.id, archive.status, jobs.owner FROM json_each(:ids) AS j
    JOIN archive ON archive.id = j.value JOIN jobs ON jobs.n = archive.job
""")
LIVE_OF_JOB: Final = Sql("""
    SELECT tasks.seq FROM jobs JOIN tasks ON tasks.job = jobs.n
    WHERE jobs.id = :job AND status IN ('waiting', 'pending', 'active') AND tasks.seq > :after
    ORDER BY tasks.seq LIMIT 1000
""")
FAILED_OF_JOB: Final = Sql("""
    SELECT tasks.seq FROM jobs JOIN tasks ON tasks.job = jobs.n
    WHERE jobs.id = :job AND status = 'failed' AND tasks.seq > :after ORDER BY tasks.seq LIMIT 1000
""")
PUT_APPROVAL: Final = Sql("""
    INSERT INTO approvals (name, version, who, at) VALUES (:name, :version, :who, :now)
    ON CONFLICT (name, version) DO UPDATE SET who = excluded.who, at = excluded.at
""")
DROP_APPROVAL: Final = Sql("DELETE FROM approvals WHERE name = :name AND version = :version")
SET_APART: Final = Sql("UPDATE hosts SET apart = :apart WHERE n = :n")
DEDUPE_KEY: Final = Sql("SELECT dedupe FROM task_bodies WHERE seq = :seq")


# ── pauses ────────────────────────────────────────────────────────────────────────────────────────────────────────


def pause(tx: Transaction, op: Pause) -> Refusal | None:
    """Grant nothing any more of what is named."""
    if op.scope is Scope.JOB and op.name not in jobs_by_id(tx, [op.name]):
        return Refusal(RefusalCode.NOT_FOUND, f"there is no job {op.name}")
    if op.scope is Scope.HOST:
        tx.hosts.pause(op.name, paused=True)
    tx.db.run(PUT_PAUSE, scope=op.scope.value, name=_name(op), who=op.who, why=op.why, now=tx.now)
    note(tx, who=op.who, done="paused", subject=_subject(op), why=op.why)
    return None


def resume(tx: Transaction, op: Resume) -> Refusal | None:
    """End a pause; of a job's parked tasks those beyond the first batch come back with the next sweeps."""
    pauses = tx.book.rules.pauses
    known = {Scope.SWARM: {"": pauses.swarm} if pauses.swarm else {}, Scope.HOST: pauses.hosts, Scope.JOB: pauses.jobs}
    if _name(op) not in known[op.scope]:
        return Refusal(RefusalCode.NOT_FOUND, f"{_subject(op)} isn't paused")
    if op.scope is Scope.JOB:
        tx.db.run(RESUME_JOB, job=op.name, resumed_to=0)
        unpark(tx)
    else:
        tx.db.run(DROP_PAUSE, scope=op.scope.value, name=_name(op))
    if op.scope is Scope.HOST:
        tx.hosts.pause(op.name, paused=False)
    note(tx, who=op.who, done="resumed", subject=_subject(op), why=op.why)
    return None


def _name(op: Pause | Resume) -> str:
    return "" if op.scope is Scope.SWARM else op.name


def _subject(op: Pause | Resume) -> str:
    return "swarm" if op.scope is Scope.SWARM else f"{op.scope.value} {op.name}"


def unpark(tx: Transaction) -> bool:
    """Bring a batch of tasks of resumed jobs back into line.

    Returns:
        Whether more are left.
    """
    if not tx.counter(OPERATION):
        return False
    for job, after in tx.db.rows(RESUMED_JOBS):
        batch = tx.select(LIVE_OF_JOB, job=job, after=after)
        for row in batch:
            tx.hosts.place_now(row, parked=False)
        if len(batch) == BATCH:
            tx.db.run(RESUME_JOB, job=job, resumed_to=batch[-1].seq)
            return True
        tx.db.run(DROP_PAUSE, scope=Scope.JOB.value, name=job)
    return False


# ── workers and versions ──────────────────────────────────────────────────────────────────────────────────────────


def quarantine(tx: Transaction, op: Quarantine) -> tuple[TaskId, ...]:
    """Keep a worker off a host; what it holds of it goes back."""
    worker = tx.worker(op.worker).n
    host = tx.hosts.named(op.host).n
    record = tx.book.records(worker).get(host, CLEAN)
    tx.book.keep_record(worker, host, quarantined(record, for_s=op.for_s, by=op.who, why=op.why, now=tx.now))
    note(tx, who=op.who, done="quarantined", subject=_pair(op.worker, op.host), why=op.why)
    return requeue_held(tx, worker, host, by=Actor.OPERATOR, who=op.who, why=op.why)


def lift(tx: Transaction, op: LiftQuarantine) -> Refusal | None:
    """End a quarantine before its time."""
    worker = tx.worker(op.worker).n
    host = tx.hosts.named(op.host).n
    record = tx.book.records(worker).get(host, CLEAN)
    if check_record(record, op.host, now=tx.now) is None:
        return Refusal(RefusalCode.NOT_FOUND, f"{_pair(op.worker, op.host)} isn't in quarantine")
    tx.book.keep_record(worker, host, lifted(record))
    note(tx, who=op.who, done="quarantine_lifted", subject=_pair(op.worker, op.host), why=op.why)
    return None


def keep_apart(tx: Transaction, op: KeepApart) -> None:
    """Have no two workers of one network on a host at once; or let them."""
    tx.db.run(SET_APART, apart=1 if op.apart else None, n=tx.hosts.named(op.host).n)
    tx.next(APART)
    tx.book.__dict__.pop("apart", None)
    note(tx, who=op.who, done="kept_apart" if op.apart else "let_together", subject=f"host {op.host}", why=op.why)


def _pair(worker: WorkerRef, host: str) -> str:
    return f"{worker.address}:{worker.instance} on {host}"


def approve(tx: Transaction, op: ApproveVersion) -> tuple[str, ...]:
    """Pin a version, or take it off the pinned ones."""
    if op.approved:
        tx.db.run(PUT_APPROVAL, name=op.name, version=op.version, who=op.who, now=tx.now)
    else:
        tx.db.run(DROP_APPROVAL, name=op.name, version=op.version)
    done = "version_approved" if op.approved else "version_withdrawn"
    note(tx, who=op.who, done=done, subject=f"{op.name} {op.version}", why=op.why)
    return tuple(sorted(tx.book.rules.approved.get(op.name, ())))


# ── tasks ─────────────────────────────────────────────────────────────────────────────────────────────────────────


def fail_by_hand(tx: Transaction, op: FailByHand) -> tuple[Ended, ...]:
    """Count an attempt of each of these tasks as failed."""

    def one(row: TaskRow) -> Status | Refusal:
        if row.status in TERMINAL:
            return _wrong_status(row, "failed by hand")
        fail(tx, row, Actor.OPERATOR, reason=op.reason, detail=op.detail, who=op.who, again=op.retry)
        return row.status

    ended = _each(tx, dict.fromkeys(op.tasks), one)
    failed = [one.task for one in ended if not isinstance(one.outcome, Refusal)]
    if failed:
        more = f" and {len(failed) - NAMED} more" if len(failed) > NAMED else ""
        note(tx, who=op.who, done="failed", subject=", ".join(failed[:NAMED]) + more, why=op.detail or op.reason)
    return tuple(ended)


def take_back(tx: Transaction, op: TakeBack) -> tuple[Ended, ...]:
    """Take the leases of these tasks away."""

    def one(row: TaskRow) -> Status | Refusal:
        if row.status is not Status.ACTIVE:
            return _wrong_status(row, "taken back")
        give_back(tx, row, Actor.OPERATOR, who=op.who, detail=op.why or None)
        return row.status

    return tuple(_each(tx, dict.fromkeys(op.tasks), one))


def _each(
    tx: Transaction, tasks: Collection[TaskId], one: Callable[[TaskRow], Status | Refusal], *, owner: str | None = None
) -> list[Ended]:
    """Do it to each of these tasks that there is, and that is the owner's; None is an operator."""
    rows = tx.tasks_by_id(tasks)
    missing = [task for task in tasks if task not in rows]
    archived = {task: rest for task, *rest in tx.db.rows(ARCHIVED, ids=missing)} if missing else {}
    ended = []
    for task in tasks:
        row = rows.get(task)
        if task in archived and owner in (None, archived[task][1]):
            ended.append(Ended(task=task, fence=0, outcome=_ended_long_ago(archived[task][0])))
        elif row is None or owner not in (None, row.owner):
            ended.append(Ended(task=task, fence=0, outcome=not_found(task)))
        else:
            ended.append(Ended(task=task, fence=row.fence, outcome=one(row)))
    return ended


def _wrong_status(row: TaskRow, done_to: str) -> Refusal:
    return Refusal(
        RefusalCode.WRONG_STATUS,
        f"the task can't be {done_to}: it is {row.status.value}",
        details={"status": row.status.value},
    )


def _ended_long_ago(status: str) -> Refusal:
    return Refusal(
        RefusalCode.WRONG_STATUS, f"the task can't be changed: it is {status}, long since", details={"status": status}
    )


# ── what requesters do as well ────────────────────────────────────────────────────────────────────────────────────
#
# An operation on a whole job does a batch; whoever asks repeats it until a batch comes back that isn't full.


def cancel(tx: Transaction, op: Cancel) -> tuple[Ended, ...]:
    """Call tasks off. A worker that holds one is told at its next turn, and its result is refused.

    But where the task was funded, a result that was on its way already is honoured (``turns``).
    """

    def one(row: TaskRow) -> Status | Refusal:
        if row.status in TERMINAL:
            return _wrong_status(row, "cancelled")
        if row.status is not Status.ACTIVE or row.reward_wei == "0":
            row.lease_until = None  # a funded one keeps it: until then a result on its way is honoured
        row.wake_at = None
        tx.move(row, Move.CANCEL, Status.CANCELLED, _actor(op.owner), who=_operator(op))
        return row.status

    return _each_of(tx, op, one, LIVE_OF_JOB)


def replay(tx: Transaction, op: Replay) -> tuple[Ended, ...]:
    """Queue dead letters again: attempts, losses and the funding generation start anew."""

    def one(row: TaskRow) -> Status | Refusal:
        if row.status is not Status.FAILED:
            return _wrong_status(row, "replayed")
        refusal = _take_key_again(tx, row)
        if refusal is None and row.reward_wei != "0":
            refusal = tx.money.check(row.job_id, int(row.reward_wei))
        if refusal is not None:
            return refusal
        lasted_s = row.expires_at - row.created_at
        row.expires_at = max(row.expires_at, tx.now + lasted_s)
        row.attempts, row.funding_generation = 0, row.funding_generation + 1
        row.lost = row.reason = row.detail = row.lease_until = row.wake_at = row.finished_at = None
        tx.hosts.place(row, passed_over=frozenset(), suspect=False, careful=False, parked=False)
        tx.move(row, Move.REPLAY, Status.PENDING, _actor(op.owner), who=_operator(op))
        return row.status

    return _each_of(tx, op, one, FAILED_OF_JOB)


def _actor(owner: str | None) -> Actor:
    return Actor.OPERATOR if owner is None else Actor.REQUESTER


def _operator(op: Cancel | Replay) -> str | None:
    """Whose name the history keeps: the operator's; a requester's is the job's owner."""
    return op.who if op.owner is None else None


def _take_key_again(tx: Transaction, row: TaskRow) -> Refusal | None:
    """Take the dedupe key of a dead letter back, unless another task has got it since."""
    ((digest,),) = tx.db.rows(DEDUPE_KEY, seq=row.seq)
    seq, task = holders_of(tx, [digest]).get(digest, (row.seq, row.id))
    if seq != row.seq:
        return Refusal(
            RefusalCode.WRONG_STATUS,
            f"the task can't be replayed: task {task} has its dedupe key",
            details={"status": row.status.value, "task": task},
        )
    take_key(tx, digest, row.seq)
    return None


def _each_of(
    tx: Transaction, op: Cancel | Replay, one: Callable[[TaskRow], Status | Refusal], of_job: Sql
) -> tuple[Ended, ...]:
    """Do it to the named tasks; and to a batch of the job's."""
    ended = _each(tx, op.tasks, one, owner=op.owner)
    if op.job is not None:
        tx.write()
        after = 0 if op.after is None else tx.tasks_by_id([op.after])[op.after].seq
        batch = [row for row in tx.select(of_job, job=op.job, after=after) if op.owner in (None, row.owner)]
        ended += [Ended(task=row.id, fence=row.fence, outcome=one(row)) for row in batch]
    return tuple(ended)
