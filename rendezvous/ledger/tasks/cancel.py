"""The cancellation of one task."""

from __future__ import annotations

from rendezvous.ledger.models.rows import TaskRow
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.call_checks import forfeit_disputed_runs
from rendezvous.ledger.tasks.renewals import compute_usual_end
from swarm.model import Actor, Status, Transition


def cancel_task(tx: Transaction, row: TaskRow, by: Actor, *, who: str | None = None) -> None:
    """Cancel an unfinished task."""
    if row.status is not Status.ACTIVE or row.reward_wei == "0":
        row.lease_until = None
    else:  # the deadline for a result that is in flight, and so for the refund
        row.lease_until = compute_usual_end(tx, row)
    row.wake_at = None
    forfeit_disputed_runs(tx, row)
    tx.transition(row, Transition.CANCEL, Status.CANCELLED, by, who=who)
