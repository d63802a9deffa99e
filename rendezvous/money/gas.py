"""The gas that was spent in the last day, and the *holds* that keep paid tasks from workers for lack of gas or ether.

The outbox decides which holds apply (``rendezvous.chain.gas_limits``). The scheduler sets the affected tasks aside,
until their funding is signed or the hold ends.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from rendezvous.ledger.admin import unpark_all
from rendezvous.ledger.cluster.timekeeper import confirmed_time
from rendezvous.ledger.db.reading import Reader, ReadingDatabase
from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.rows import TaskRow
from rendezvous.ledger.state.rules import FUNDING_HOLDS
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.money.fundings import task_key
from rendezvous.money.ops import GasUse, Hold, Plan
from swarm.model import Address, JobId, Refusal, RefusalCode, Wei

__all__: list[str] = []

#: Daily limits apply to any period of this length.
DAY_S: Final = 86_400.0
#: Charges are stored in gwei, rounded up, so that SQL can add them.
_GWEI: Final = 10**9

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
    coalesce(({_OWED}), '0') AS owed_wei
"""

_CHARGE: Final = Sql("""
    INSERT INTO gas_charges (sender, nonce, owner, cost_gwei, is_economic, at)
    VALUES (:sender, :nonce, :owner, :cost_gwei, :is_economic, :now)
""")
_DELETE_CHARGES: Final = Sql("DELETE FROM gas_charges WHERE sender = :sender AND (nonce = :nonce OR at < :before)")
_PUT_HOLD: Final = Sql("""
    INSERT INTO funding_holds (owner, includes_funded, message, hint) VALUES (:owner, :includes_funded, :message, :hint)
""")
_DELETE_HOLDS: Final = Sql("DELETE FROM funding_holds")
_HOLDS: Final = Sql("SELECT owner, includes_funded, message, hint FROM funding_holds")
_HOLDS_OF_JOB: Final = Sql("""
    SELECT owner, includes_funded, message, hint FROM funding_holds
    WHERE owner = '' OR owner = (SELECT owner FROM budgets WHERE job = :job) ORDER BY owner DESC
""")
_IS_UNFUNDED: Final = Sql("SELECT n FROM intents WHERE slot = 'create' AND key = :key AND state = 'queued'")
_FUNDED_TASKS: Final = Sql("""
    SELECT task FROM intents WHERE sender = :sender AND nonce = :nonce AND kind = 'create' AND task IS NOT NULL
""")


# ── charges ───────────────────────────────────────────────────────────────────────────────────────────────────────


def record_gas(tx: Transaction, sender: Address, nonce: int, *, fee_wei: Wei, plan: Plan) -> None:
    """Divide a final transaction's fee among the requesters of its items."""
    delete_gas(tx, sender, nonce)
    for owner, share_wei in plan.divide(fee_wei).items():
        cost_gwei = -(-share_wei // _GWEI)
        values = {"owner": owner, "cost_gwei": cost_gwei, "is_economic": int(plan.is_economic)}
        tx.db.run(_CHARGE, sender=sender, nonce=nonce, now=tx.now, **values)


def delete_gas(tx: Transaction, sender: Address, nonce: int) -> None:
    """Delete the charges of a transaction, and those that are too old to count."""
    tx.db.run(_DELETE_CHARGES, sender=sender, nonce=nonce, before=confirmed_time(tx) - DAY_S)


def read_gas_use(database: ReadingDatabase, sender: Address, *, now: float) -> GasUse:
    """Return the fees of the transactions that became final in the last day."""
    sql = """
        SELECT owner, is_economic, sum(cost_gwei) AS cost_gwei FROM gas_charges
        WHERE sender = :sender AND at >= :since GROUP BY owner, is_economic
    """
    by_owner: Counter[str] = Counter()
    uneconomic_wei = 0
    for row in database.rows(sql, sender=sender, since=now - DAY_S):
        cost_wei = int(row.cost_gwei) * _GWEI
        by_owner[row.owner] += cost_wei
        if not row.is_economic:
            uneconomic_wei += cost_wei
    return GasUse(by_owner=dict(by_owner), uneconomic_wei=uneconomic_wei)


# ── holds ─────────────────────────────────────────────────────────────────────────────────────────────────────────


def set_holds(tx: Transaction, holds: Mapping[str, Hold]) -> None:
    """Replace the holds, and requeue the tasks that an earlier one may have set aside."""
    previous = _decode_holds(tx.db.rows(_HOLDS))
    tx.db.run(_DELETE_HOLDS)
    for owner, hold in holds.items():
        values = {"includes_funded": int(hold.includes_funded), "message": hold.message, "hint": hold.hint}
        tx.db.run(_PUT_HOLD, owner=owner, **values)
    tx.set_counter(FUNDING_HOLDS, len(holds))
    if any(holds.get(owner) != hold for owner, hold in previous.items()):
        unpark_all(tx, who="reconciler")


def release_funded(tx: Transaction, sender: Address, nonce: int) -> None:
    """Requeue the tasks that were set aside until this transaction would fund them."""
    if not tx.counter(FUNDING_HOLDS):
        return
    tasks = [task for (task,) in tx.db.rows(_FUNDED_TASKS, sender=sender, nonce=nonce)]
    for row in tx.tasks_by_id(tasks).values():
        if row.requirements.parked:
            tx.hosts.place_now(row, parked=False)


def check_hold(tx: Transaction, row: TaskRow) -> Refusal | None:
    """Reject a paid task that a hold applies to."""
    hold = _find_hold(tx.db.rows, job=row.job, key=task_key(row.id, row.funding_generation))
    return None if hold is None else Refusal(RefusalCode.PAUSED, f"{hold.message}; {hold.hint}")


def read_holds(database: ReadingDatabase) -> dict[str, Hold]:
    """Return the holds by requester."""
    return _decode_holds(database.select(_HOLDS))


def read_job_hold(reader: Reader, job: JobId) -> Hold | None:
    """Return the hold that applies to a job's newest pending task, which is the last to be funded."""
    database = reader._database
    if not read_holds(database):
        return None
    sql = """
        SELECT tasks.job, tasks.id, reward_wei, funding_generation FROM jobs JOIN tasks ON tasks.job = jobs.n
        WHERE jobs.id = :job AND status = 'pending' ORDER BY tasks.seq DESC LIMIT 1
    """
    task = database.row(sql, job=job)
    if task is None or task.reward_wei == "0":
        return None
    return _find_hold(database.select, job=task.job, key=task_key(task.id, task.funding_generation))


def _find_hold(select: Callable[..., Sequence[Any]], *, job: int, key: str) -> Hold | None:
    for hold in _decode_holds(select(_HOLDS_OF_JOB, job=job)).values():
        if hold.includes_funded or select(_IS_UNFUNDED, key=key):
            return hold
    return None


def _decode_holds(rows: Sequence[Any]) -> dict[str, Hold]:
    return {
        owner: Hold(includes_funded=bool(includes_funded), message=message, hint=hint)
        for owner, includes_funded, message, hint in rows
    }
