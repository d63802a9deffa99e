"""Handlers for operator actions, and for cancelling and replaying tasks.

Each action is logged with its author and reason: in the task's history if it affects a task, and otherwise in the audit
log (the ``acts`` table).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from typing import Final

from msgspec.structs import replace

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.jobs.open_jobs import abandon_job
from rendezvous.ledger.models.admin_ops import (
    ApproveVersion,
    FailByHand,
    LiftQuarantine,
    Pause,
    Quarantine,
    Resume,
    RevokeLeases,
    SetAntiAffinity,
)
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import Cancel, Replay, TaskOutcome
from rendezvous.ledger.models.rows import TaskRow, decode_requirements
from rendezvous.ledger.policy.pauses import Scope
from rendezvous.ledger.policy.quarantine import CLEAN, check_record, clear_quarantine, start_quarantine
from rendezvous.ledger.state.audit_log import log_action
from rendezvous.ledger.state.rules import ANTI_AFFINITY, OPERATION
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.assignee import not_found
from rendezvous.ledger.tasks.batches import end_submissions
from rendezvous.ledger.tasks.cancel import cancel_task
from rendezvous.ledger.tasks.failures import expire_lease, fail, release_task
from rendezvous.ledger.tasks.quarantine import requeue_held
from rendezvous.ledger.tasks.replay import replay_task
from rendezvous.ledger.tasks.submit import jobs_by_id
from rendezvous.ledger.tasks.unstarted import StartCheck
from swarm.model import TERMINAL, Actor, Refusal, RefusalCode, Status, TaskId

#: The number of task IDs listed in one audit log entry. Each task's history also records the action.
MAX_LOGGED_TASKS: Final = 3
#: Tasks per transaction in an operation on a whole job. A batch occupies the writer for tens of milliseconds.
BATCH: Final = 1_000

PUT_PAUSE: Final = Sql("""
    INSERT INTO pauses (scope, name, who, why, since) VALUES (:scope, :name, :who, :why, :now)
    ON CONFLICT (scope, name) DO UPDATE SET
        who = excluded.who, why = excluded.why, since = excluded.since, resumed_to = NULL
""")
DROP_PAUSE: Final = Sql("DELETE FROM pauses WHERE scope = :scope AND name = :name")
RESUME_JOB: Final = Sql("UPDATE pauses SET resumed_to = :resumed_to WHERE scope = 'job' AND name = :job")
RESUMED_JOBS: Final = Sql("SELECT name, resumed_to FROM pauses WHERE scope = 'job' AND resumed_to IS NOT NULL")
#: Marks a job as just resumed, which makes ``unpark`` requeue its tasks. A paused job stays paused.
_UNPARK_JOB: Final = Sql("""
    INSERT INTO pauses (scope, name, who, why, since, resumed_to)
    SELECT 'job', id, :who, '', :now, 0 FROM jobs WHERE n = :job
    ON CONFLICT (scope, name) DO UPDATE SET resumed_to = 0 WHERE pauses.resumed_to IS NOT NULL
""")
_ACTIVE_OF_JOB: Final = Sql("""
    SELECT seq FROM tasks WHERE status = 'active' AND job + 0 = (SELECT n FROM jobs WHERE id = :job)
""")  # the addition selects the small index of active tasks
_UNFINISHED_JOBS: Final = Sql("""
    SELECT DISTINCT job FROM job_counts WHERE status IN ('waiting', 'pending', 'active') AND tasks > 0
""")
_REQUIREMENTS_IN_USE: Final = Sql("""
    SELECT key FROM demands WHERE n IN (SELECT demand FROM lanes WHERE task_count > 0)
""")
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


# ── pauses ────────────────────────────────────────────────────────────────────────────────────────────────────────


def pause(tx: Transaction, op: Pause) -> Refusal | None:
    """Stop granting tasks for the swarm, a host or a job."""
    if op.scope is Scope.JOB and op.name not in jobs_by_id(tx, [op.name]):
        return Refusal(RefusalCode.NOT_FOUND, f"there is no job {op.name}")
    if refusal := _check_own_pause(tx, op):
        return refusal
    if op.scope is Scope.HOST:
        tx.hosts.pause(op.name, paused=True)
    tx.db.run(PUT_PAUSE, scope=op.scope.value, name=_name(op), who=op.who, why=op.why, now=tx.now)
    log_action(tx, who=op.who, action="paused", subject=_subject(op), why=op.why)
    return None


def resume(tx: Transaction, op: Resume) -> Refusal | None:
    """End a pause. For a job, one batch of parked tasks is requeued now, and later sweeps requeue the rest."""
    pauses = tx.rule_cache.rules.pauses
    paused = {Scope.SWARM: {"": pauses.swarm} if pauses.swarm else {}, Scope.HOST: pauses.hosts, Scope.JOB: pauses.jobs}
    if _name(op) not in paused[op.scope]:
        return Refusal(RefusalCode.NOT_FOUND, f"{_subject(op)} isn't paused")
    if refusal := _check_own_pause(tx, op):
        return refusal
    if op.scope is Scope.JOB:
        tx.db.run(RESUME_JOB, job=op.name, resumed_to=0)
        unpark(tx)
    else:
        tx.db.run(DROP_PAUSE, scope=op.scope.value, name=_name(op))
    if op.scope is Scope.HOST:
        tx.hosts.pause(op.name, paused=False)
    log_action(tx, who=op.who, action="resumed", subject=_subject(op), why=op.why)
    return None


def _check_own_pause(tx: Transaction, op: Pause | Resume) -> Refusal | None:
    current = tx.rule_cache.rules.pauses.jobs.get(op.name) if op.own_only else None
    if current is None or current.who == op.who:
        return None
    reason = current.why or "no reason given"
    return Refusal(RefusalCode.FORBIDDEN, f"{_subject(op)} was paused by {current.who}, not by you: {reason}")


def _name(op: Pause | Resume) -> str:
    return "" if op.scope is Scope.SWARM else op.name


def _subject(op: Pause | Resume) -> str:
    return "swarm" if op.scope is Scope.SWARM else f"{op.scope.value} {op.name}"


def unpark_all(tx: Transaction, *, who: str) -> None:
    """Start to requeue the paid tasks that were set aside. Those that must still wait are set aside again."""
    in_use = (decode_requirements(key) for (key,) in tx.db.rows(_REQUIREMENTS_IN_USE))
    if any(requirements.parked or requirements.collateral_wei for requirements in in_use):
        unpark_jobs(tx, [job for (job,) in tx.db.rows(_UNFINISHED_JOBS)], who=who)


def unpark_jobs(tx: Transaction, jobs: Iterable[int], *, who: str) -> None:
    """Start to requeue the tasks of the jobs with these numbers. This reads each of their unfinished tasks."""
    if not tx.counter(OPERATION):  # ``unpark`` takes an empty audit log to mean that nothing was ever paused
        log_action(tx, who=who, action="resumed", subject="paid work", why="a wait has ended")
    for job in jobs:
        tx.db.run(_UNPARK_JOB, job=job, who=who, now=tx.now)
    unpark(tx)


def unpark(tx: Transaction) -> bool:
    """Requeue one batch of the parked tasks of resumed jobs. Return True if more remain."""
    if not tx.counter(OPERATION):
        return False
    for job, after in tx.db.rows(RESUMED_JOBS):
        batch = tx.select(LIVE_OF_JOB, job=job, after=after)
        for row in batch:
            tx.hosts.place_now(row, parked=False, collateral_wei=0)
        if len(batch) == BATCH:
            tx.db.run(RESUME_JOB, job=job, resumed_to=batch[-1].seq)
            return True
        tx.db.run(DROP_PAUSE, scope=Scope.JOB.value, name=job)
    return False


# ── workers and versions ──────────────────────────────────────────────────────────────────────────────────────────


def quarantine(tx: Transaction, op: Quarantine) -> tuple[TaskId, ...]:
    """Quarantine a worker on a host and requeue its tasks for that host."""
    worker = tx.worker(op.worker).n
    host = tx.hosts.named(op.host).n
    record = tx.rule_cache.records(worker).get(host, CLEAN)
    tx.rule_cache.save_record(worker, host, start_quarantine(record, for_s=op.for_s, by=op.who, why=op.why, now=tx.now))
    log_action(tx, who=op.who, action="quarantined", subject=_worker_on_host(op.worker, op.host), why=op.why)
    return requeue_held(tx, worker, host, by=Actor.OPERATOR, who=op.who, why=op.why)


def lift(tx: Transaction, op: LiftQuarantine) -> Refusal | None:
    """End a quarantine early."""
    worker = tx.worker(op.worker).n
    host = tx.hosts.named(op.host).n
    record = tx.rule_cache.records(worker).get(host, CLEAN)
    if check_record(record, op.host, now=tx.now) is None:
        return Refusal(RefusalCode.NOT_FOUND, f"{_worker_on_host(op.worker, op.host)} isn't in quarantine")
    tx.rule_cache.save_record(worker, host, clear_quarantine(record))
    log_action(tx, who=op.who, action="quarantine_lifted", subject=_worker_on_host(op.worker, op.host), why=op.why)
    return None


def set_anti_affinity(tx: Transaction, op: SetAntiAffinity) -> None:
    """Enable or disable anti-affinity for a host."""
    tx.db.run(SET_APART, apart=1 if op.apart else None, n=tx.hosts.named(op.host).n)
    tx.next(ANTI_AFFINITY)
    tx.rule_cache.__dict__.pop("anti_affinity_hosts", None)
    log_action(
        tx, who=op.who, action="kept_apart" if op.apart else "let_together", subject=f"host {op.host}", why=op.why
    )


def _worker_on_host(worker: WorkerRef, host: str) -> str:
    return f"{worker.address}:{worker.instance} on {host}"


def approve(tx: Transaction, op: ApproveVersion) -> tuple[str, ...]:
    """Add a version to the approved versions, or remove it."""
    if op.approved:
        tx.db.run(PUT_APPROVAL, name=op.name, version=op.version, who=op.who, now=tx.now)
    else:
        tx.db.run(DROP_APPROVAL, name=op.name, version=op.version)
    action = "version_approved" if op.approved else "version_withdrawn"
    log_action(tx, who=op.who, action=action, subject=f"{op.name} {op.version}", why=op.why)
    return tuple(sorted(tx.rule_cache.rules.approved.get(op.name, ())))


# ── tasks ─────────────────────────────────────────────────────────────────────────────────────────────────────────


def fail_by_hand(tx: Transaction, op: FailByHand) -> tuple[TaskOutcome, ...]:
    """Record a failed attempt for each task."""

    def handle(row: TaskRow) -> Status | Refusal:
        if row.status in TERMINAL:
            return _wrong_status(row, "failed manually")
        fail(tx, row, Actor.OPERATOR, reason=op.reason, detail=op.detail, who=op.who, force_retry=op.retry)
        return row.status

    outcomes = _apply_to_tasks(tx, dict.fromkeys(op.tasks), handle)
    failed = [entry.task for entry in outcomes if not isinstance(entry.outcome, Refusal)]
    if failed:
        more = f" and {len(failed) - MAX_LOGGED_TASKS} more" if len(failed) > MAX_LOGGED_TASKS else ""
        log_action(
            tx,
            who=op.who,
            action="failed",
            subject=", ".join(failed[:MAX_LOGGED_TASKS]) + more,
            why=op.detail or op.reason,
        )
    return tuple(outcomes)


def revoke_leases(tx: Transaction, op: RevokeLeases) -> tuple[TaskOutcome, ...]:
    """Revoke the leases of the given tasks."""

    def handle(row: TaskRow) -> Status | Refusal:
        if row.status is not Status.ACTIVE:
            return _wrong_status(row, "taken back")
        release_task(tx, row, Actor.OPERATOR, who=op.who, detail=op.why or None)
        return row.status

    return tuple(_apply_to_tasks(tx, dict.fromkeys(op.tasks), handle))


def _apply_to_tasks(
    tx: Transaction,
    tasks: Collection[TaskId],
    handle: Callable[[TaskRow], Status | Refusal],
    *,
    owner: str | None = None,
) -> list[TaskOutcome]:
    """Call ``handle`` on each task that exists and belongs to ``owner``. An owner of None matches every task."""
    rows = tx.tasks_by_id(tasks)
    missing = [task for task in tasks if task not in rows]
    archived = {task: rest for task, *rest in tx.db.rows(ARCHIVED, ids=missing)} if missing else {}
    outcomes = []
    for task in tasks:
        row = rows.get(task)
        if task in archived and owner in (None, archived[task][1]):
            outcomes.append(TaskOutcome(task=task, fence=0, outcome=_archived_refusal(archived[task][0])))
        elif row is None or owner not in (None, row.owner):
            outcomes.append(TaskOutcome(task=task, fence=0, outcome=not_found(task)))
        else:
            outcomes.append(TaskOutcome(task=task, fence=row.fence, outcome=handle(row)))
    return outcomes


def _wrong_status(row: TaskRow, action: str) -> Refusal:
    return Refusal(
        RefusalCode.WRONG_STATUS,
        f"the task can't be {action}: it is {row.status.value}",
        details={"status": row.status.value},
    )


def _archived_refusal(status: str) -> Refusal:
    return Refusal(
        RefusalCode.WRONG_STATUS,
        f"the task can't be changed: it is {status} and has been archived",
        details={"status": status},
    )


# ── actions shared with requesters ────────────────────────────────────────────────────────────────────────────────
#
# An operation on a whole job handles one batch. The caller repeats it until it returns a partial batch.


def cancel(tx: Transaction, op: Cancel) -> tuple[TaskOutcome, ...]:
    """Cancel tasks.

    A worker that holds one is notified in its next poll, and its result is rejected. For a funded task, however, a
    result that was already in flight is still accepted (see ``tasks.report``).
    """
    starts = StartCheck(tx) if op.only_unstarted else None

    def handle(row: TaskRow) -> Status | Refusal:
        if starts is not None and starts.may_have_started(row):
            return Refusal(RefusalCode.WRONG_STATUS, "a worker may have started the task")
        if op.only_unstarted and row.status is Status.CANCELLED:  # the first response may have been lost
            return row.status
        if row.status in TERMINAL:
            return _wrong_status(row, "cancelled")
        cancel_task(tx, row, _actor(op.owner), who=_operator(op))
        return row.status

    if op.job is not None:
        abandon_job(tx, op.job, op.owner)
        end_submissions(tx, op.job, op.owner)
    return _apply_to_selection(tx, op, handle, LIVE_OF_JOB)


def replay(tx: Transaction, op: Replay) -> tuple[TaskOutcome, ...]:
    """Requeue dead letters, resetting their attempts and lost leases and starting a new funding generation.

    A call whose worker is offline is requeued too, because its lease may last for another hour.
    """

    def handle(row: TaskRow) -> Status | Refusal:
        if _is_stranded(tx, row):
            row.lease_until = tx.now
            expire_lease(tx, row)
            if row.status is Status.PENDING:
                return row.status
        if row.status is not Status.FAILED:
            return _wrong_status(row, "replayed")
        return replay_task(tx, row, _actor(op.owner), who=_operator(op)) or row.status

    if op.job is not None and op.after is None:
        stranded = [row.id for row in tx.select(_ACTIVE_OF_JOB, job=op.job) if _is_stranded(tx, row)]
        op = replace(op, tasks=(*op.tasks, *stranded))
    return _apply_to_selection(tx, op, handle, FAILED_OF_JOB)


def _is_stranded(tx: Transaction, row: TaskRow) -> bool:
    is_running_call = row.status is Status.ACTIVE and row.requirements.rules.survives_outages
    return is_running_call and tx.fleet.is_offline(row.holder, now=tx.now)


def _actor(owner: str | None) -> Actor:
    return Actor.OPERATOR if owner is None else Actor.REQUESTER


def _operator(op: Cancel | Replay) -> str | None:
    """Return the operator's name for the history. A requester's name is not stored, since it is the job's owner."""
    return op.who if op.owner is None else None


def _apply_to_selection(
    tx: Transaction, op: Cancel | Replay, handle: Callable[[TaskRow], Status | Refusal], job_query: Sql
) -> tuple[TaskOutcome, ...]:
    """Call ``handle`` on the listed tasks and on one batch of the job's tasks."""
    outcomes = _apply_to_tasks(tx, op.tasks, handle, owner=op.owner)
    if op.job is not None:
        tx.write()
        after = 0 if op.after is None else tx.tasks_by_id([op.after])[op.after].seq
        batch = [row for row in tx.select(job_query, job=op.job, after=after) if op.owner in (None, row.owner)]
        outcomes += [TaskOutcome(task=row.id, fence=row.fence, outcome=handle(row)) for row in batch]
    if op.owner is None and op.after is None:
        _log_selection(tx, op, [one.task for one in outcomes if not isinstance(one.outcome, Refusal)])
    return tuple(outcomes)


def _log_selection(tx: Transaction, op: Cancel | Replay, changed: list[TaskId]) -> None:
    """Record an operator's action in the audit log. Programs cancel tasks routinely, so only their history has that."""
    if not changed:
        return
    if op.job is not None:
        action = "cancelled" if isinstance(op, Cancel) else "retried"
        log_action(tx, who=op.who, action=action, subject=f"job {op.job}", why="")
    elif isinstance(op, Replay):
        subject = f"task {changed[0]}" if len(changed) == 1 else f"{len(changed):,} tasks"
        log_action(tx, who=op.who, action="retried", subject=subject, why="")
