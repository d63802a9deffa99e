"""The assignee check: only the worker that holds a task's lease may complete, fail or release it.

Every claim goes through ``check_claim``, and every report through ``check_lease``. A report's worker and fence must
match the latest grant, and the lease must not have expired on the ledger's clock. The expired lease of a call may be
resumed first (see ``renewals``).

Reports are idempotent. A worker that resends a report after a lost response gets the status that the original produced.
"""

from __future__ import annotations

from typing import Final

from rendezvous.ledger.models.ops import DoneItem, FailedItem
from rendezvous.ledger.models.rows import TaskRow
from swarm.model import Cid, Refusal, RefusalCode, Status

_TERMINAL_PHRASES: Final = {
    Status.COMPLETED: "has completed",
    Status.FAILED: "has failed",
    Status.CANCELLED: "was cancelled",
}


def not_found(task: str) -> Refusal:
    """Return the error for a task that does not exist or is not visible to the caller."""
    return Refusal(RefusalCode.NOT_FOUND, f"task {task} not found")


def is_live(row: TaskRow, *, now: float) -> bool:
    """Return whether a task has an unexpired lease."""
    return row.status is Status.ACTIVE and row.lease_until is not None and row.lease_until > now


def is_assignee(row: TaskRow, worker: int, fence: int) -> bool:
    """Return whether a worker and a fence are those of the task's latest grant."""
    return row.worker == worker and row.fence == fence


def is_resumable(row: TaskRow, *, now: float) -> bool:
    """Return whether a call's lease has expired, and nothing else has happened to the task since.

    A lease that was released or withdrawn has no ``lease_until``.
    """
    if row.status not in (Status.ACTIVE, Status.PENDING) or row.lease_until is None or is_live(row, now=now):
        return False
    return row.requirements.rules.survives_outages and row.expires_at > now


def check_claim(row: TaskRow, *, is_taken: bool) -> Refusal | None:
    """Reject a claim unless the task is free. ``is_taken`` means that this transaction has already granted it."""
    details = {"status": row.status.value}
    if is_taken or row.status in (Status.ACTIVE, Status.COMPLETED):
        message = "invalid assignee: another worker has this task"
        return Refusal(RefusalCode.INVALID_ASSIGNEE, message, details={"reason": "not_assignee", **details})
    if row.status is not Status.PENDING:
        return Refusal(RefusalCode.WRONG_STATUS, f"cannot claim a task that is {row.status.value}", details=details)
    return None


def check_lease(row: TaskRow, worker: int, fence: int, *, now: float) -> Refusal | None:
    """Reject a report unless it comes from the holder of the task's unexpired lease.

    Args:
        row: the task.
        worker: the reporting worker's number.
        fence: the fence in the report.
        now: the ledger time in seconds.
    """
    if not is_assignee(row, worker, fence):
        return _invalid_assignee(row, worker, fence)
    if row.status is Status.ACTIVE:
        return None if is_live(row, now=now) else lease_ended(row)
    has_expired = row.status is Status.FAILED and row.lease_until is not None
    if has_expired or row.status in (Status.PENDING, Status.WAITING):
        return lease_ended(row)
    return Refusal(
        RefusalCode.WRONG_STATUS, f"the task {_TERMINAL_PHRASES[row.status]}", details={"status": row.status.value}
    )


def lease_ended(row: TaskRow) -> Refusal:
    """Return the error for a lease that expired or was withdrawn."""
    return Refusal(
        RefusalCode.LEASE_EXPIRED,
        "the lease ended before this report arrived; discard the result, or keep it for a new grant",
        details={"status": row.status.value, "fence": row.fence},
    )


def _invalid_assignee(row: TaskRow, worker: int, fence: int) -> Refusal:
    is_stale = fence < row.fence
    reason = "a newer grant exists (stale fence)" if is_stale else "the task is granted to another worker"
    if not is_stale and row.status is not Status.ACTIVE:
        reason = "this worker does not hold the task"
    return Refusal(
        RefusalCode.INVALID_ASSIGNEE,
        f"invalid assignee: {reason}",
        details={
            "reason": "fenced" if is_stale else "not_assignee",
            "status": row.status.value,
            "fence": row.fence,
            "own": row.worker == worker,
        },
    )


def repeated_result(row: TaskRow, worker: int, item: DoneItem) -> Status | Refusal | None:
    """Return the response to a result if this worker has already completed the task, otherwise None."""
    if row.status is not Status.COMPLETED or row.worker != worker:
        return None
    if row.result == item.cid:
        return row.status
    return _result_differs(row.result) if row.fence == item.fence else None


def _result_differs(stored: Cid | None) -> Refusal:
    return Refusal(
        RefusalCode.RESULT_DIFFERS,
        "this worker already completed the task with a different result; the first result is kept",
        details={"result": stored},
    )


def repeated_failure(row: TaskRow, worker: int, item: FailedItem) -> Status | None:
    """Return the task's status if this failure was already recorded, otherwise None."""
    is_repeat = row.worker == worker and row.fence == item.fence and row.reason == item.reason
    return row.status if is_repeat and row.status in (Status.WAITING, Status.FAILED) else None


def repeated_release(row: TaskRow, worker: int, fence: int) -> Status | None:
    """Return the task's status if this release was already recorded, otherwise None."""
    is_repeat = row.worker == worker and row.fence == fence and row.lease_until is None
    return row.status if is_repeat and row.status is Status.PENDING else None
