"""The transfer of open rewards to a new payer, after a development chain has lost its state.

On a chain that still exists, this would pay them twice. ``rendezvous.commands.contract_reset`` rules that out.
"""

from __future__ import annotations

from typing import Final

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.base import Operation
from rendezvous.ledger.money.mark_paid import mark_task
from rendezvous.ledger.money.ops import IntentKind
from rendezvous.ledger.state.transaction import Transaction
from swarm.model import Address

_OPEN_FUNDINGS: Final = Sql("""
    SELECT key, task, generation FROM intents AS funding
    WHERE slot = 'create' AND task IS NOT NULL AND state IN ('queued', 'signed', 'done') AND NOT EXISTS (
        SELECT 1 FROM intents WHERE slot = 'settle' AND key = funding.key AND state IN ('done', 'void'))
""")
_REQUEUE: Final = Sql("""
    UPDATE intents SET sender = :payer, state = 'queued', nonce = NULL, tries = 0, delays = 0, note = NULL,
        done_at = NULL
    WHERE slot IN ('create', 'settle') AND key = :key
""")


class MoveOpenRewards(Operation[int], frozen=True, kw_only=True):
    """Let ``payer`` fund and settle each per-task reward that is not paid or refunded yet. Returns their count."""

    payer: Address


def move_open_rewards(tx: Transaction, op: MoveOpenRewards) -> int:
    fundings = tx.db.rows(_OPEN_FUNDINGS)
    for key, task, generation in fundings:
        tx.db.run(_REQUEUE, payer=op.payer, key=key)
        mark_task(tx, IntentKind.CREATE, task, generation, at=None)
    return len(fundings)
