"""The ledger's entry to the ``money`` package, which is imported on first use so that an unpaid swarm never loads it.

Payments are not among the optional ``LedgerHooks``, because every program that opens a ledger must keep its accounts.
"""

from __future__ import annotations

from rendezvous.ledger.hooks import Handlers, one_by_one
from rendezvous.ledger.state.money import Money
from rendezvous.ledger.state.transaction import Transaction


def open_money(tx: Transaction) -> Money:
    """Create a transaction's payment hooks."""
    from rendezvous.ledger.money.hooks import Hooks

    return Hooks(tx)


def load_payment_handlers() -> Handlers:
    from rendezvous.ledger.money.hooks import OPERATIONS

    return {kind: one_by_one(handle) for kind, handle in OPERATIONS.items()}
