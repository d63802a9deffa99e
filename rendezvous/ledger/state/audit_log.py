"""The audit log of operator actions."""

from __future__ import annotations

from typing import Final

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.state.rules import OPERATION
from rendezvous.ledger.state.transaction import Transaction

INSERT_OPERATION: Final = Sql("""
    INSERT INTO acts (n, at, who, act, subject, why) VALUES (:n, :at, :who, :act, :subject, :why)
""")


def log_action(tx: Transaction, *, who: str, action: str, subject: str, why: str) -> None:
    """Append an entry to the audit log and invalidate the transaction's cached rules."""
    row = {"n": tx.next(OPERATION), "at": tx.now, "who": who, "act": action, "subject": subject, "why": why}
    tx.db.write(INSERT_OPERATION, [row])
    tx.rule_cache.__dict__.pop("rules", None)
