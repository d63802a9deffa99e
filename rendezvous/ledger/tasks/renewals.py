"""Lease renewals, including those of calls whose leases have expired.

A worker keeps computing a call while it cannot reach the root. If it returns before the task has moved, its lease is
resumed with the same fence. Its reports then pass ``assignee.check_lease`` like any others.

Each renewal of a call with a checkpoint adds its ``away_s``. A grant does not, because it may never reach the worker.
The worker is told only the usual duration, so that it renews as often as for any call.
"""

from __future__ import annotations

from typing import Final

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.rows import TaskRow
from rendezvous.ledger.policy.leases import MAX_ABSENCES, MAX_CHECKPOINT_HOLD_S, call_lease_s
from rendezvous.ledger.policy.retry import longest_call_hold_s, longest_hold_s
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.assignee import is_assignee, is_resumable
from rendezvous.ledger.tasks.failures import reconsider_passed_over
from swarm.model import Actor, Status, Transition
from swarm.wire.tasks import MAX_RUN_S, NO_HOST

_ACTIVE_WITHOUT_URLS: Final = Sql(f"""
    SELECT tasks.seq FROM tasks JOIN lanes ON lanes.n = tasks.lane JOIN hosts ON hosts.n = lanes.host
    WHERE tasks.status = 'active' AND hosts.host = '{NO_HOST}'
""")  # noqa: S608 -- only a constant is interpolated
_SET_LEASE: Final = Sql("UPDATE tasks SET lease_until = :until WHERE seq = :seq AND tasks.lease_until < :until")
_SET_GRANT_TIME: Final = Sql("UPDATE tasks SET granted_at = :granted_at WHERE seq = :seq")
_SET_EXPIRY: Final = Sql("UPDATE tasks SET expires_at = :expires_at WHERE seq = :seq")


def renew_lease(tx: Transaction, row: TaskRow) -> float:
    """Extend a live lease, unless the task has already run for ``max_run_s``.

    A function call's ``max_run_s`` excludes transfers and imports, so its lease is renewed for longer.

    Returns:
        The remaining duration of the lease in seconds, for the worker.
    """
    until = row.lease_until or tx.now
    held_s = tx.now - (row.granted_at or tx.now)
    if held_s < row.max_run_s or row.requirements.rules.times_itself:
        row.lease_until = max(until, _compute_lease_end(tx, row, away_s=row.requirements.away_s))
        tx.transition(row, Transition.RENEW, Status.ACTIVE, Actor.ASSIGNEE)
    return compute_usual_end(tx, row) - tx.now


def compute_usual_end(tx: Transaction, row: TaskRow) -> float:
    """Return the end of a live lease, without the time for which it waits for an absent worker."""
    until = row.lease_until or tx.now
    if row.requirements.away_s is None:
        return until
    # After the root has stalled, a lease can outlast the longest hold.
    return min(until, max(tx.now, _compute_lease_end(tx, row)))


def _compute_lease_end(tx: Transaction, row: TaskRow, *, away_s: float | None = None) -> float:
    """Return the time at which a lease would end if it were renewed now."""
    rules = row.requirements.rules
    granted_at = row.granted_at or tx.now
    lease_s = tx.lease_s(row.requirements.kind)
    if rules.survives_outages:
        lease_s = max(lease_s, call_lease_s(tx.now - granted_at))
    return min(tx.now + lease_s + (away_s or 0.0), granted_at + _compute_hold_s(row), row.expires_at)


def _compute_hold_s(row: TaskRow) -> float:
    """Return the longest time for which one grant of a task can last."""
    if row.requirements.away_s is not None:
        absent_s = MAX_ABSENCES * row.requirements.away_s
        return min(MAX_CHECKPOINT_HOLD_S, longest_call_hold_s(row.max_run_s) + absent_s)
    if row.requirements.rules.times_itself:
        return longest_call_hold_s(row.max_run_s)
    return longest_hold_s(row.max_run_s)


def may_resume(tx: Transaction, row: TaskRow, worker: int, fence: int) -> bool:
    """Return whether a worker may get back its expired lease on a call."""
    if not is_assignee(row, worker, fence) or not is_resumable(row, now=tx.now):
        return False
    requirements = row.requirements
    if requirements.requires.trusted and row.address not in tx.rule_cache.trusted:
        return False
    return requirements.reserved_for in (None, worker)


def _has_time_left(tx: Transaction, row: TaskRow) -> bool:
    """Return whether a call's lease can still be renewed."""
    return _compute_lease_end(tx, row) > tx.now


def resume_for_report(tx: Transaction, row: TaskRow, worker: int, fence: int) -> None:
    """Resume an expired lease, if possible, so that the worker can report the outcome of its call."""
    if may_resume(tx, row, worker, fence) and _is_affordable(tx, row, worker):
        _count_as_running(tx, row, worker)
        _resume_lease(tx, row, until=min(tx.now + tx.lease_s(row.requirements.kind), row.expires_at))


def resume_running_call(tx: Transaction, row: TaskRow, worker: int, fence: int) -> bool:
    """Resume the expired lease of a call that is still running. Return False if that is not possible."""
    if not may_resume(tx, row, worker, fence) or not _has_time_left(tx, row):
        return False
    job = tx.job_queues.find(row)
    if (
        row.status is Status.PENDING
        and job
        and (job.is_full or tx.job_queues.exceeds_core_limit(job, row.requirements))
    ):
        return False  # another call has taken its place
    if not _is_affordable(tx, row, worker):
        return False
    _count_as_running(tx, row, worker)
    _resume_lease(tx, row, until=_compute_lease_end(tx, row, away_s=row.requirements.away_s))
    return True


def _is_affordable(tx: Transaction, row: TaskRow, worker: int) -> bool:
    """Return whether the root can still pay for a call. Requeueing it has freed its funds for other tasks."""
    if row.status is Status.ACTIVE or row.reward_wei == "0":
        return True
    return tx.money.check_affordable(row, worker) is None


def _count_as_running(tx: Transaction, row: TaskRow, worker: int) -> None:
    """Charge a requeued call to its job's share and to the spending limits, as a grant does."""
    if row.status is Status.ACTIVE:
        return
    if job := tx.job_queues.find(row):
        tx.job_queues.start_task(job, worker, row.requirements, is_prefetched=False)
    if row.reward_wei != "0":
        tx.money.reserve(row, worker)


def _resume_lease(tx: Transaction, row: TaskRow, *, until: float) -> None:
    """Make an expired lease live again. Its worker was not lost after all, so the expiry costs no attempt."""
    if row.status is Status.PENDING:
        losses = row.losses()
        if losses and not losses[-1].restarted and losses[-1].at > (row.granted_at or 0.0):
            row.remove_last_loss()
            if not losses[-1].is_ignored:
                row.attempts -= 1
        row.reason = None
        reconsider_passed_over(tx, row)
    row.lease_until = until
    tx.transition(row, Transition.RENEW, Status.ACTIVE, Actor.ASSIGNEE)


def regrant_with_same_fence(tx: Transaction, row: TaskRow, *, lease_s: float) -> None:
    """Return a call to a worker that may either continue or restart it. Its time limit starts again."""
    row.granted_at = tx.now
    tx.db.write(_SET_GRANT_TIME, [{"granted_at": tx.now, "seq": row.seq}])
    postpone_expiry(tx, row)
    row.lease_until = min(tx.now + lease_s, row.expires_at)
    tx.transition(row, Transition.RENEW, Status.ACTIVE, Actor.ASSIGNEE)


def postpone_expiry(tx: Transaction, row: TaskRow) -> None:
    """Give a long call that is being granted its whole timeout, however long it has been queued."""
    if row.max_run_s <= MAX_RUN_S and row.requirements.away_s is None:
        return
    ends_at = tx.now + _compute_hold_s(row)
    if ends_at > row.expires_at:
        row.expires_at = ends_at
        tx.db.write(_SET_EXPIRY, [{"expires_at": ends_at, "seq": row.seq}])


def restart_call_leases(tx: Transaction) -> None:
    """Give each running call a whole lease after the root was down. The caller must clear the task cache."""
    calls = [row for row in tx.select(_ACTIVE_WITHOUT_URLS) if row.requirements.rules.survives_outages]
    for row in calls:
        if row.requirements.away_s is not None and not _has_time_left(tx, row):
            # The outage has used up its longest hold. A new hold lets it resume from its checkpoint.
            row.granted_at = tx.now
            tx.db.run(_SET_GRANT_TIME, granted_at=tx.now, seq=row.seq)
        tx.db.run(_SET_LEASE, until=_compute_lease_end(tx, row), seq=row.seq)
