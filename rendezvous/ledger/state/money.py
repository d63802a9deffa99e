"""The hooks through which the ledger calls the payment package. ``ledger.payments`` creates them."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Protocol

import attrs

from rendezvous.ledger.models.ops import Submit
from rendezvous.ledger.models.rows import TaskRow
from swarm.model import Cid, JobId, Refusal, Status, TaskId, Transition, Wei


@attrs.frozen
class PaidTransition:
    """A transition of a task that has a reward.

    Args:
        row: the task, which may have changed again since.
        transition: the transition.
        to: the resulting status.
        lease_until: for a cancelled task, the ledger time at which its lease would have expired.
    """

    row: TaskRow
    transition: Transition
    to: Status
    lease_until: float | None


class Money(Protocol):
    """The payment hooks of one transaction."""

    def check(self, job: JobId, total_wei: Wei, opened_by: Submit | None = None) -> Refusal | None:
        """Reject rewards that exceed the budget or allowance, before anything is written.

        Args:
            job: the job that offers the rewards.
            total_wei: their sum.
            opened_by: the submission that creates the job, if the job doesn't exist yet.
        """

    def after_transitions(self, transitions: Sequence[PaidTransition]) -> None:
        """Record the financial effects of transitions. The task rows have already been written."""

    def hold(self, row: TaskRow, result: Cid) -> bool:
        """Set an active task's funding aside for its worker's result, and fund the task again.

        The caller must then requeue the task. Returns False, having changed nothing, if that would exceed a limit.
        """

    def can_afford_rerun(self, row: TaskRow) -> bool:
        """Return True if the root has the ether and the gas for the further run that ``hold`` would fund."""

    def forfeit(self, row: TaskRow, fence: int) -> None:
        """Arrange for a held result's funding to be refunded instead of paid."""

    def keep_charge(self, row: TaskRow) -> None:
        """Keep the charge for a task that completes without a voucher because it was paid before a restore."""

    def may_still_complete(self, row: TaskRow) -> bool:
        """Return True if a result that raced with its task's cancellation is still paid."""

    def check_affordable(self, row: TaskRow, worker: int | None = None) -> Refusal | None:
        """Reject a task with a reward if the root lacks the ether or the gas to pay this worker for it."""

    def reserve(self, row: TaskRow, worker: int) -> None:
        """Deduct the cost of an affordable task, which is being granted, from the spending limits."""

    def set_aside(self, row: TaskRow) -> None:
        """Take an unaffordable task out of its queue until the spending limits allow it."""

    def has_collateral(self, worker: int, amount_wei: Wei) -> bool:
        """Return True if a worker's channel covers this much more than its earnings and its running tasks."""

    def issue_ious(self, results: Sequence[tuple[TaskRow, Cid]]) -> Mapping[tuple[TaskId, Cid], str]:
        """Return an IOU for each of these results that has earned a reward. Their transitions have been written."""

    def begin_recovery(self) -> None:
        """Stop signing transactions, because the ledger was restored."""

    def redeem_ious(self, worker: int, ious: Iterable[str], *, fences: range) -> None:
        """Record the rewards that a worker earned with leases that had these fences."""

    def advance_recovery(self) -> bool:
        """Record one batch of recovered payments, and resume paid work once all are known. Return True for more."""

    def find_prepaid(self, tasks: Iterable[TaskId]) -> set[TaskId]:
        """Return the tasks that were paid before a restore, and so cost nothing to submit again."""

    def list_missing_prepaid(self, job: JobId) -> set[TaskId]:
        """Return a crawl's tasks that were paid before a restore, and that it has not found again yet."""
