"""Transitions that end an attempt without a result: failure, release, worker loss and expiry.

They are shared by polls, the periodic sweep and operator commands. The caller is responsible for authorisation.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import Final

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.rows import Loss, TaskRow
from rendezvous.ledger.policy.order import rank
from rendezvous.ledger.policy.retry import (
    MAX_HANDOVERS,
    MAX_NEW_SUSPECTS,
    PASSED_OVER_S,
    UNREACHABLE_REASONS,
    counts_restart,
    is_suspect,
)
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.other_workers import iter_other_workers
from rendezvous.ledger.tasks.quarantine import record_lost_lease
from swarm.model import TERMINAL, Actor, Reason, Status, Transition

_HAS_NO_PAGE: Final = Sql("""
    SELECT 1 FROM crawls WHERE job = :job AND NOT EXISTS (
        SELECT 1 FROM job_counts WHERE job_counts.job = crawls.job AND tasks > 0 AND status = 'completed')
""")
_SET_RANK: Final = Sql("UPDATE tasks SET rank = :rank WHERE seq = :seq")
_SET_REPORT: Final = Sql("UPDATE task_bodies SET report = :report WHERE seq = :seq")
#: A worker whose result awaits confirmation must not confirm it.
_RECENTLY_HELD: Final = Sql("SELECT worker, at FROM first_results WHERE seq = :seq AND at > :since")
_RESTARTED: Final = "the worker restarted"


def fail(
    tx: Transaction,
    row: TaskRow,
    by: Actor,
    *,
    reason: str,
    detail: str,
    retry_hint: bool | None = None,
    who: str | None = None,
    force_retry: bool = False,
    is_rate_limit: bool = False,
) -> None:
    """Record a failed attempt, then schedule a retry or make the task a dead letter.

    Args:
        tx: the current transaction.
        row: the task.
        by: the actor. An operator may also fail a task that has no assignee.
        reason: a ``Reason``, or an executor's custom reason.
        detail: the error message.
        retry_hint: the executor's retry flag for a custom reason.
        who: the operator's name.
        force_retry: retry while attempts remain, even if the reason is not retryable.
        is_rate_limit: the response had a ``Retry-After`` header.
    """
    manual = Transition.FAIL_BY_HAND if by is Actor.OPERATOR else None
    row.attempts += 1
    row.reason, row.detail = reason, detail or None
    row.lease_until = None
    if row.requirements.confirms_errors and reason == Reason.EXECUTOR_ERROR:  # it is repeated only to confirm it
        retry_hint = False
    delay_s = row.requirements.rules.plan_retry(
        Reason.WORKER_LOST if force_retry else reason,
        retry_hint=None if force_retry else retry_hint,
        attempts=row.attempts,
        max_attempts=row.max_attempts,
        rules=tx.settings.retry,
        rng=tx.rng,
        is_first_page=reason in UNREACHABLE_REASONS and bool(tx.db.rows(_HAS_NO_PAGE, job=row.job)),
        is_rate_limit=is_rate_limit,
    )
    if delay_s is None:
        tx.transition(row, manual or Transition.FAIL, Status.FAILED, by, who=who, reason=reason, detail=row.detail)
    else:
        row.wake_at = tx.now + delay_s
        # A retry is queued one priority lower, behind even a crawl's demoted links, so that it delays no new page.
        if row.requirements.fault_scope is None:  # retried calls have queues of their own, which must not pile up
            tx.db.write(_SET_RANK, [{"rank": rank(row.priority - 1, row.wake_at), "seq": row.seq}])
        tx.transition(row, manual or Transition.RETRY, Status.WAITING, by, who=who, reason=reason, detail=row.detail)


def restore_rank(tx: Transaction, row: TaskRow) -> None:
    """Give a retried task the place in its queue that it had when it was submitted."""
    tx.db.write(_SET_RANK, [{"rank": rank(row.priority, row.created_at), "seq": row.seq}])


def set_report(tx: Transaction, row: TaskRow, report: str | None) -> None:
    """Store the executor's report of the attempt that made a task a dead letter, or delete it."""
    tx.db.write(_SET_REPORT, [{"report": report, "seq": row.seq}])


def release_task(
    tx: Transaction,
    row: TaskRow,
    by: Actor,
    *,
    who: str | None = None,
    detail: str | None = None,
    reason: str | None = None,
) -> None:
    """Return an active task to the queue without counting the attempt. ``reason`` marks the attempt as failed."""
    row.lease_until = None
    tx.transition(row, Transition.RELEASE, Status.PENDING, by, who=who, reason=reason, detail=detail)


def hand_over(tx: Transaction, row: TaskRow, worker: int, *, detail: str, is_declined: bool = False) -> bool:
    """Requeue a task that a worker's own settings refuse, without counting the attempt.

    A declined task waits until another worker takes it. Any other is requeued only if a live worker is left to try it.

    Returns:
        False if the task was not requeued. It is then unchanged.
    """
    requirements = row.requirements
    passed_over = requirements.passed_over
    if requirements.rules.depends_on_site:  # a worker that had a network failure may try again
        passed_over -= {failure.worker for failure in row.failures()}
    tried = passed_over | requirements.declined_by | {worker}
    if requirements.has_context or len(tried) > MAX_HANDOVERS:  # a profile or session is bound to its worker
        return False
    if is_declined:
        row.reason, row.detail = None, detail  # shown by ``swarm why``
        tx.hosts.place(row, declined_by=requirements.declined_by | {worker})
    elif any(iter_other_workers(tx, requirements, row.host, tried=tried)):
        tx.hosts.place(row, passed_over=passed_over | {worker})
    else:
        return False
    if requirements.rules.depends_on_site:
        row.remove_failure(worker)
    row.passed_until = row.passed_until or tx.now + PASSED_OVER_S
    release_task(tx, row, Actor.ASSIGNEE, detail=detail)
    return True


def expire_lease(tx: Transaction, row: TaskRow) -> None:
    """Handle an expired lease. The worker is passed over for this task for a while.

    The attempt is counted once per worker boot. A worker that keeps losing its connection thus costs one attempt. A
    task that crashes its worker costs one each time, however long the supervisor takes to restart it.
    """
    already_counted = {(loss.worker, loss.boot or row.boot) for loss in row.losses() if not loss.restarted}
    if row.worker is not None:
        record_lost_lease(tx, row.worker)
    if row.worker is not None and (row.worker, row.boot) not in already_counted:
        is_ignored = _is_forgiven(row)
        if not is_ignored:
            row.attempts += 1
        row.add_loss(Loss(row.worker, tx.now, boot=row.boot, is_ignored=is_ignored))
    row.reason = Reason.WORKER_LOST.value
    if row.attempts >= row.max_attempts:
        row.detail = _describe_losses(tx, row.losses())
        tx.transition(
            row, Transition.EXPIRE_LEASE, Status.FAILED, Actor.LEDGER, reason=Reason.WORKER_LOST, detail=row.detail
        )
        return
    row.detail = None
    reconsider_passed_over(tx, row)
    tx.transition(row, Transition.EXPIRE_LEASE, Status.PENDING, Actor.LEDGER, reason=Reason.WORKER_LOST)


def handle_worker_restart(tx: Transaction, row: TaskRow, *, interrupted: int = 1) -> None:
    """Handle a worker that restarted without releasing the task, which means that it crashed.

    The task's first such crash is free. Each further one, on any worker, is treated like an expired lease. A task that
    kills its workers therefore fails eventually, even if they restart before their leases expire.

    ``interrupted`` is the number of tasks that the worker lost in this restart.
    """
    if row.worker is None:
        return
    is_ignored = _is_forgiven(row) or (interrupted > MAX_NEW_SUSPECTS and not row.losses())
    row.add_loss(Loss(row.worker, tx.now, restarted=True, boot=row.boot, is_ignored=is_ignored))
    if not counts_restart(_count_restarts(row.losses())):
        reconsider_passed_over(tx, row)
        release_task(tx, row, Actor.LEDGER, detail=_RESTARTED)
        return
    row.attempts += 1
    row.lease_until = tx.now
    row.reason = Reason.WORKER_LOST.value
    if row.attempts >= row.max_attempts:
        row.detail = _describe_losses(tx, row.losses())
        tx.transition(row, Transition.FAIL, Status.FAILED, Actor.LEDGER, reason=Reason.WORKER_LOST, detail=row.detail)
        return
    row.detail = None
    reconsider_passed_over(tx, row)
    tx.transition(row, Transition.RELEASE, Status.PENDING, Actor.LEDGER, reason=Reason.WORKER_LOST, detail=_RESTARTED)


def _is_forgiven(row: TaskRow) -> bool:
    """Return whether the next loss of a worker neither costs the task an attempt nor makes it a suspect."""
    return len(row.losses()) < row.requirements.rules.forgiven_losses


def _count_restarts(losses: Iterable[Loss]) -> int:
    return sum(loss.restarted and not loss.is_ignored for loss in losses)


def _describe_losses(tx: Transaction, losses: Iterable[Loss]) -> str:
    counts = Counter(loss.worker for loss in losses)
    refs = [(tx.worker_by_number(worker).ref, count) for worker, count in counts.items()]
    return "lost by " + ", ".join(
        f"{ref.address} ({ref.instance})" + (f" {count} times" if count > 1 else "") for ref, count in refs
    )


def reconsider_passed_over(tx: Transaction, row: TaskRow) -> None:
    """Recompute the workers that a task passes over and its suspect status, and move it to the matching queue."""
    losses = [loss for loss in row.losses() if not loss.is_ignored]
    restarts = _count_restarts(losses)
    charged = [loss for loss in losses if not loss.restarted or counts_restart(restarts)]
    recent = [loss for loss in charged if tx.now - loss.at < PASSED_OVER_S]
    failures = row.failures() if row.requirements.fault_scope is not None else ()
    held = tx.db.rows(_RECENTLY_HELD, seq=row.seq, since=tx.now - PASSED_OVER_S)
    tried = [*((loss.worker, loss.at) for loss in recent), *held]
    row.passed_until = min((at + PASSED_OVER_S for _, at in tried), default=None)
    tx.hosts.place(
        row,
        passed_over=frozenset({worker for worker, _ in tried} | {failure.worker for failure in failures}),
        declined_by=frozenset(),  # their owners may have changed their settings
        disputed=False,
        preferred=None,
        suspect=is_suspect(losses=len(losses), restarts=restarts, attempts=row.attempts, max_attempts=row.max_attempts),
        from_quarantine=row.requirements.from_quarantine and (row.passed_until or 0.0) > tx.now,
    )


def expire(tx: Transaction, row: TaskRow) -> None:
    """Make a task a dead letter because its ``expires_in_s`` has passed."""
    row.reason, row.detail = Reason.EXPIRED.value, None
    tx.transition(row, Transition.EXPIRE, Status.FAILED, Actor.LEDGER, reason=Reason.EXPIRED)


def fail_if_denied(tx: Transaction, row: TaskRow) -> bool:
    """Return whether a task brings code that its owner may no longer send, and fail it unless it has finished."""
    if tx.rule_cache.check_code_sender(row.requirements.kind, row.owner) is None:
        return False
    if row.status in TERMINAL:
        return True
    row.reason = Reason.CODE_DENIED.value
    row.detail = f"the operator no longer allows {row.owner} to send code"
    row.lease_until = row.wake_at = None
    tx.transition(row, Transition.FAIL_BY_HAND, Status.FAILED, Actor.OPERATOR, reason=row.reason, detail=row.detail)
    return True
