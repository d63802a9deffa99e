"""The mark on a ledger that started empty beside an earlier ledger's blocks.

To such a ledger every stored result is garbage, so nothing is collected until the operator confirms the new start. The
mark is in the new ledger, so putting the old one back, or restoring a backup, needs no confirmation.
"""

from __future__ import annotations

from rendezvous.ledger.db.counters import NEW_START
from rendezvous.ledger.models.base import Operation
from rendezvous.ledger.state.audit_log import log_action
from rendezvous.ledger.state.transaction import Transaction


class MarkNewStart(Operation[None], frozen=True):
    """Stop the collection of blocks."""


class ConfirmNewStart(Operation[None], frozen=True, kw_only=True):
    """Give up the earlier ledger's results."""

    who: str


def mark_new_start(tx: Transaction, _op: MarkNewStart) -> None:
    tx.set_counter(NEW_START, 1)


def confirm_new_start(tx: Transaction, op: ConfirmNewStart) -> None:
    tx.set_counter(NEW_START, 0)
    log_action(tx, who=op.who, action="confirmed", subject="new start", why="")
