"""The suspension of access after a restore or a rollback, until the operator confirms it.

Such a ledger does not know what was revoked in the history that it lost, so it relies on none of its permissions:

- The existing keys of requesters and operators are refused, and schedules wait. New keys work.
- Workers can enrol, report, send statements and be paid. They get only the tasks whose results they have kept.
- Trust from invites does not count, and no task with sent code is granted.
"""

from __future__ import annotations

from typing import Final

from rendezvous.ledger.db.counters import SUSPENDED_BEFORE
from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.base import Operation
from rendezvous.ledger.state.audit_log import log_action
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.policy.eligibility import Requirements
from swarm.content.calls import CODE_KIND
from swarm.model import Refusal, RefusalCode

CONFIRM_COMMAND: Final = "swarm-root recovery confirm"
_MICROSECONDS: Final = 1_000_000

_LAST_KEY: Final = Sql("SELECT coalesce(max(created_at), 0) FROM api_keys")
_END_INVITES: Final = Sql("UPDATE invites SET uses_left = 0")
_END_TRUSTED_INVITES: Final = Sql("DELETE FROM trusted_invites WHERE address IS NULL")


class ConfirmAccess(Operation[None], frozen=True, kw_only=True):
    """End the suspension."""

    who: str
    ends_invites: bool = False


def suspend_access(tx: Transaction) -> None:
    if tx.settings.has_operator:
        ((created_at,),) = tx.db.rows(_LAST_KEY)
        tx.set_counter(SUSPENDED_BEFORE, int(created_at * _MICROSECONDS) + 1)
        tx.rule_cache.clear_trusted()


def confirm_access(tx: Transaction, op: ConfirmAccess) -> None:
    if not tx.counter(SUSPENDED_BEFORE):
        return
    if op.ends_invites:
        tx.db.run(_END_INVITES)
        tx.db.run(_END_TRUSTED_INVITES)
    tx.set_counter(SUSPENDED_BEFORE, 0)
    tx.rule_cache.clear_trusted()
    log_action(tx, who=op.who, action="confirmed", subject="access", why="")


def is_key_suspended(created_at: float, *, suspended_before: int) -> bool:
    return created_at * _MICROSECONDS < suspended_before


def check_suspension(tx: Transaction, requirements: Requirements, worker: int) -> Refusal | None:
    """Reject a grant while access is suspended, unless the worker only has to deliver a result again."""
    if not tx.counter(SUSPENDED_BEFORE):
        return None
    if requirements.reserved_for == worker and requirements.kind != CODE_KIND:
        return None
    return Refusal(
        RefusalCode.PAUSED, f"the root was restored; new work waits until the operator runs: {CONFIRM_COMMAND}"
    )
