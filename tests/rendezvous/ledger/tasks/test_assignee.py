"""The assignee check, and the handling of repeated reports."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rendezvous.ledger.models.ops import DoneItem, FailedItem
from rendezvous.ledger.models.rows import TaskRow
from rendezvous.ledger.tasks.assignee import (
    check_lease,
    is_live,
    lease_ended,
    not_found,
    repeated_failure,
    repeated_release,
    repeated_result,
)
from swarm.model import Refusal, RefusalCode, Status

ALICE, BOB = 1, 2
FENCE = 5
NOW = 1_000.0
RESULT = "bafkrei" + "a" * 52
OTHER = "bafkrei" + "b" * 52
LEASE_ENDED = "the lease ended before this report arrived; discard the result, or keep it for a new grant"


def row(status: Status, **changes: Any) -> TaskRow:
    """Build a task that Alice holds at ``FENCE``, with one minute left on the lease."""
    values: dict[str, Any] = {
        "seq": 1, "id": "t", "job": 1, "priority": 5, "reward_wei": "0", "max_attempts": 3, "max_run_s": 300.0,
        "created_at": 0.0, "expires_at": 1e9, "lane": 1, "worker": ALICE, "fence": FENCE, "lease_until": NOW + 60.0,
    }  # fmt: skip
    return TaskRow(status=status, **{**values, **changes})


def get_refusal(task: TaskRow, worker: int = ALICE, fence: int = FENCE) -> Refusal:
    refusal = check_lease(task, worker, fence, now=NOW)
    assert refusal is not None
    return refusal


def test_holder_of_live_lease_passes() -> None:
    assert check_lease(row(Status.ACTIVE), ALICE, FENCE, now=NOW) is None


def test_lease_expires_exactly_at_its_deadline() -> None:
    task = row(Status.ACTIVE, lease_until=NOW)
    assert is_live(task, now=NOW - 0.001)
    assert not is_live(task, now=NOW)
    assert get_refusal(task).code is RefusalCode.LEASE_EXPIRED


@pytest.mark.parametrize("status", [status for status in Status if status is not Status.ACTIVE])
def test_only_an_active_task_has_a_live_lease(status: Status) -> None:
    assert not is_live(row(status), now=NOW)


def test_a_task_without_a_lease_is_not_live() -> None:
    assert not is_live(row(Status.ACTIVE, lease_until=None), now=NOW)
    assert get_refusal(row(Status.ACTIVE, lease_until=None)).code is RefusalCode.LEASE_EXPIRED


def test_stale_fence_is_rejected() -> None:
    refusal = get_refusal(row(Status.ACTIVE), fence=FENCE - 1)
    assert refusal.code is RefusalCode.INVALID_ASSIGNEE
    assert refusal.message == "invalid assignee: a newer grant exists (stale fence)"
    assert refusal.details == {"reason": "fenced", "status": "active", "fence": FENCE, "own": True}


def test_other_worker_is_rejected() -> None:
    refusal = get_refusal(row(Status.ACTIVE), BOB)
    assert refusal.code is RefusalCode.INVALID_ASSIGNEE
    assert refusal.message == "invalid assignee: the task is granted to another worker"
    assert refusal.details == {"reason": "not_assignee", "status": "active", "fence": FENCE, "own": False}


def test_stale_fence_is_rejected_after_completion() -> None:
    refusal = get_refusal(row(Status.COMPLETED), BOB, FENCE - 1)
    assert refusal.message == "invalid assignee: a newer grant exists (stale fence)"
    assert refusal.details == {"reason": "fenced", "status": "completed", "fence": FENCE, "own": False}


@pytest.mark.parametrize("status", [status for status in Status if status is not Status.ACTIVE])
def test_other_worker_is_rejected_for_inactive_task(status: Status) -> None:
    refusal = get_refusal(row(status), BOB)
    assert refusal.code is RefusalCode.INVALID_ASSIGNEE
    assert refusal.message == "invalid assignee: this worker does not hold the task"


@pytest.mark.parametrize("status", [Status.PENDING, Status.WAITING, Status.FAILED])
def test_late_report_gets_lease_expired(status: Status) -> None:
    refusal = get_refusal(row(status))
    assert (refusal.code, refusal.message) == (RefusalCode.LEASE_EXPIRED, LEASE_ENDED)
    assert refusal.details == {"status": status.value, "fence": FENCE}


@pytest.mark.parametrize(
    ("status", "message"),
    [
        (Status.COMPLETED, "the task has completed"),
        (Status.FAILED, "the task has failed"),
        (Status.CANCELLED, "the task was cancelled"),
    ],
)
def test_last_holder_of_finished_task_gets_its_status(status: Status, message: str) -> None:
    refusal = get_refusal(row(status, lease_until=None))
    assert (refusal.code, refusal.message) == (RefusalCode.WRONG_STATUS, message)
    assert refusal.details == {"status": status.value}


def test_cancelled_or_completed_task_gets_wrong_status() -> None:
    assert get_refusal(row(Status.CANCELLED)).code is RefusalCode.WRONG_STATUS
    assert get_refusal(row(Status.COMPLETED)).code is RefusalCode.WRONG_STATUS


@pytest.mark.slow
@given(st.sampled_from(Status), st.integers(1, 3), st.integers(1, 9), st.floats(0.0, 2_000.0) | st.none())
def test_only_holder_of_live_lease_passes(status: Status, worker: int, fence: int, lease_until: float | None) -> None:
    held = status is Status.ACTIVE and worker == ALICE and fence == FENCE and (lease_until or 0.0) > NOW
    assert (check_lease(row(status, lease_until=lease_until), worker, fence, now=NOW) is None) == held


def test_not_found_names_the_task() -> None:
    assert not_found("a-task") == Refusal(RefusalCode.NOT_FOUND, "task a-task not found")


def test_lease_ended_reports_current_fence() -> None:
    assert lease_ended(row(Status.PENDING, fence=9)).details == {"status": "pending", "fence": 9}


# ── repeated reports ──────────────────────────────────────────────────────────────────────────────────────────────────


def done(cid: str = RESULT, fence: int = FENCE) -> DoneItem:
    return DoneItem(task="t", fence=fence, cid=cid, size_bytes=1)


def test_repeated_result_is_idempotent_for_any_fence() -> None:
    completed = row(Status.COMPLETED, result=RESULT)
    assert repeated_result(completed, ALICE, done()) is Status.COMPLETED
    assert repeated_result(completed, ALICE, done(fence=FENCE - 1)) is Status.COMPLETED


def test_different_result_for_same_grant_is_rejected() -> None:
    refusal = repeated_result(row(Status.COMPLETED, result=RESULT), ALICE, done(OTHER))
    assert isinstance(refusal, Refusal)
    assert refusal.code is RefusalCode.RESULT_DIFFERS
    assert refusal.message == "this worker already completed the task with a different result; the first result is kept"
    assert refusal.details == {"result": RESULT}


def test_result_for_other_grant_worker_or_status_is_not_a_repeat() -> None:
    completed = row(Status.COMPLETED, result=RESULT)
    assert repeated_result(completed, ALICE, done(OTHER, FENCE - 1)) is None
    assert repeated_result(completed, BOB, done()) is None
    assert repeated_result(row(Status.ACTIVE, result=RESULT), ALICE, done()) is None
    assert repeated_result(row(Status.PENDING, result=RESULT), BOB, done()) is None


def failed(reason: str = "timeout", fence: int = FENCE) -> FailedItem:
    return FailedItem(task="t", fence=fence, reason=reason)


@pytest.mark.parametrize("status", Status)
def test_repeated_failure_returns_original_outcome(status: Status) -> None:
    expected = status if status in (Status.WAITING, Status.FAILED) else None
    assert repeated_failure(row(status, reason="timeout"), ALICE, failed()) is expected


@pytest.mark.parametrize(
    ("worker", "item"), [(BOB, failed()), (ALICE, failed(fence=FENCE - 1)), (ALICE, failed("tls"))]
)
def test_failure_for_other_worker_grant_or_reason_is_not_a_repeat(worker: int, item: FailedItem) -> None:
    assert repeated_failure(row(Status.WAITING, reason="timeout"), worker, item) is None


@pytest.mark.parametrize("status", Status)
def test_repeated_release_returns_original_outcome(status: Status) -> None:
    expected = status if status is Status.PENDING else None
    assert repeated_release(row(status, lease_until=None), ALICE, FENCE) is expected


def test_release_of_foreign_or_expired_lease_is_not_a_repeat() -> None:
    released = row(Status.PENDING, lease_until=None)
    assert repeated_release(released, BOB, FENCE) is None
    assert repeated_release(released, ALICE, FENCE - 1) is None
    assert repeated_release(row(Status.PENDING), ALICE, FENCE) is None
