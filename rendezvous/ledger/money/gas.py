"""The gas that was spent in the last day, and the requesters who caused it."""

from __future__ import annotations

from collections import Counter
from typing import Final

from rendezvous.ledger.cluster.timekeeper import confirmed_time
from rendezvous.ledger.db.reading import ReadingDatabase
from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.money.ops import GasUse, Plan
from rendezvous.ledger.state.transaction import Transaction
from swarm.eth.amounts import format_eth
from swarm.model import Address, Wei
from swarm.system.text.durations import format_time

#: Daily limits apply to any period of this length.
DAY_S: Final = 86_400.0
#: Gas costs are stored in gwei, rounded up, because wei overflow SQL integers.
GWEI: Final = 10**9

#: The requester whose allowance pays for an intent. A channel is funded for the latest task that it has accepted.
OWNER_OF_INTENT: Final = """
    CASE WHEN kind = 'fund' THEN (
        SELECT budgets.owner FROM channels CROSS JOIN vouchers CROSS JOIN charges CROSS JOIN budgets
        WHERE channels.payer = intents.sender AND channels.payee = intents.payee AND vouchers.payer = channels.payer
            AND vouchers.payee = channels.payee AND vouchers.n = channels.accepted AND charges.task = vouchers.task
            AND charges.generation = vouchers.generation AND budgets.job = charges.job
    ) ELSE (
        SELECT budgets.owner FROM charges CROSS JOIN budgets
        WHERE charges.task = intents.task AND charges.generation = intents.generation AND budgets.job = charges.job
    ) END
"""
#: True for an intent that no worker is waiting for: a refund, or the funding of a task that has earned nothing yet.
CAN_WAIT: Final = """
    (kind = 'fail' OR (kind = 'create' AND NOT EXISTS (
        SELECT 1 FROM intents AS payment
        WHERE payment.slot = 'settle' AND payment.key = intents.key AND payment.kind = 'complete')))
"""
#: True for the funding of a task that is running, or that has a result which awaits confirmation.
_IS_PROMISED: Final = """
    (kind = 'create' AND EXISTS (
        SELECT 1 FROM tasks
        WHERE tasks.id = intents.task
            AND (status = 'active' OR EXISTS (SELECT 1 FROM held_payments WHERE held_payments.task = tasks.id))))
"""
_LATEST_REWARD: Final = """
    SELECT vouchers.reward_wei FROM channels CROSS JOIN vouchers
    WHERE kind = 'fund' AND channels.payer = intents.sender AND channels.payee = intents.payee
        AND vouchers.payer = channels.payer AND vouchers.payee = channels.payee AND vouchers.n = channels.accepted
        AND vouchers.generation > 0
"""
_OWED: Final = """
    SELECT owed_wei FROM channels
    WHERE kind = 'fund' AND channels.payer = intents.sender AND channels.payee = intents.payee
"""
#: The fields of ``Intent`` that only the outbox needs.
OUTBOX_COLUMNS: Final = f"""
    {OWNER_OF_INTENT} AS owner, {CAN_WAIT} AS can_wait, coalesce(({_LATEST_REWARD}), '0') AS reward_wei,
    coalesce(({_OWED}), '0') AS owed_wei, {_IS_PROMISED} AS is_promised
"""

_CHARGE: Final = Sql("""
    INSERT INTO gas_charges (sender, nonce, owner, cost_gwei, is_economic, at)
    VALUES (:sender, :nonce, :owner, :cost_gwei, :is_economic, :now)
""")
_DELETE_CHARGES: Final = Sql("DELETE FROM gas_charges WHERE sender = :sender AND (nonce = :nonce OR at < :before)")


def round_up_to_gwei(amount_wei: Wei) -> Wei:
    return -(-amount_wei // GWEI) * GWEI


def record_gas(tx: Transaction, sender: Address, nonce: int, *, fee_wei: Wei, plan: Plan) -> None:
    """Divide a final transaction's fee among the requesters of its items."""
    delete_gas(tx, sender, nonce)
    for owner, share_wei in plan.divide(fee_wei).items():
        cost_gwei = round_up_to_gwei(share_wei) // GWEI
        values = {"owner": owner, "cost_gwei": cost_gwei, "is_economic": int(plan.is_economic)}
        tx.db.run(_CHARGE, sender=sender, nonce=nonce, now=tx.now, **values)


def delete_gas(tx: Transaction, sender: Address, nonce: int) -> None:
    """Delete the charges of a transaction, and those that are too old to count."""
    tx.db.run(_DELETE_CHARGES, sender=sender, nonce=nonce, before=confirmed_time(tx) - DAY_S)


def read_gas_use(database: ReadingDatabase, sender: Address, *, now: float) -> GasUse:
    """Return the fees of the transactions that became final in the last day."""
    sql = """
        SELECT owner, is_economic, sum(cost_gwei) AS cost_gwei, min(at) AS oldest_at FROM gas_charges
        WHERE sender = :sender AND at >= :since GROUP BY owner, is_economic ORDER BY oldest_at DESC
    """
    by_owner: Counter[str] = Counter()
    uneconomic_wei = 0
    oldest_at_by_owner: dict[str, float] = {}
    oldest_uneconomic_at = None
    for row in database.rows(sql, sender=sender, since=now - DAY_S):
        cost_wei = int(row.cost_gwei) * GWEI
        by_owner[row.owner] += cost_wei
        oldest_at_by_owner[row.owner] = row.oldest_at
        if not row.is_economic:
            uneconomic_wei += cost_wei
            oldest_uneconomic_at = row.oldest_at
    return GasUse(
        by_owner=dict(by_owner),
        uneconomic_wei=uneconomic_wei,
        oldest_at_by_owner=oldest_at_by_owner,
        oldest_uneconomic_at=oldest_uneconomic_at,
    )


def describe_spending(spent_wei: Wei, oldest_at: float | None) -> str:
    """Describe the use of a daily limit, and when the tasks that wait for it can continue."""
    spent = f"{format_eth(spent_wei)} is spent, not counting running tasks; the tasks continue when the limit allows"
    if oldest_at is None:
        return spent
    return f"{spent}, and spent gas starts to be released at {format_time(oldest_at + DAY_S)}"
