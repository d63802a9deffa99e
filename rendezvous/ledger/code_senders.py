"""The operator's permission for a requester to send code with its calls.

``RuleCache.check_code_sender`` is the rule. Submissions and retries apply it so that the requester gets an error, and
every grant applies it again, however the task came to be queued.
"""

from __future__ import annotations

from typing import Final

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.base import Operation
from rendezvous.ledger.state.audit_log import log_action
from rendezvous.ledger.state.transaction import Transaction
from swarm.model import Refusal

__all__: list[str] = []

_INSERT: Final = Sql("INSERT INTO code_senders (owner) VALUES (:owner) ON CONFLICT DO NOTHING")
_DELETE: Final = Sql("DELETE FROM code_senders WHERE owner = :owner")


class AllowCode(Operation[Refusal | None], frozen=True, kw_only=True):
    """Allow a requester to send code, unless it has been revoked."""

    owner: str
    who: str
    why: str = ""


class DenyCode(Operation[bool], frozen=True, kw_only=True):
    """Withdraw that permission. Returns False if the requester did not have it."""

    owner: str
    who: str
    why: str = ""


def allow_code(tx: Transaction, op: AllowCode) -> Refusal | None:
    if refusal := tx.rule_cache.refuse_revoked(op.owner):
        return refusal
    if tx.db.run(_INSERT, owner=op.owner):
        tx.rule_cache.clear_code_senders()
        log_action(tx, who=op.who, action="allowed code", subject=op.owner, why=op.why)
    return None


def deny_code(tx: Transaction, op: DenyCode) -> bool:
    if not tx.db.run(_DELETE, owner=op.owner):
        return False
    tx.rule_cache.clear_code_senders()
    log_action(tx, who=op.who, action="denied code", subject=op.owner, why=op.why)
    return True
