"""The fundings of tasks: one per generation, each settled by exactly one payment or refund.

A funding that the chain knows only by its hash has no task, and the hash as its key. See ``recovery.events``.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.rows import TaskRow
from rendezvous.ledger.money.allowances import return_charge
from rendezvous.ledger.state.transaction import Transaction
from swarm.model import Address, Cid, TaskId

#: The greatest distance between two generations that can pay for the same result. A task holds back fewer results.
NEARBY_GENERATIONS: Final = 16

#: Create a generation's settlement intent. The amount comes from the funding, and the payee from the task.
SETTLE: Final = Sql("""
    INSERT INTO intents (n, slot, key, kind, sender, task, generation, amount_wei, payee, output, state, tries, delays,
                         not_before, created_at)
    SELECT :n, 'settle', funding.key, :kind, funding.sender, funding.task, funding.generation, funding.amount_wei,
           coalesce(workers.payout, workers.address), tasks.result, 'queued', 0, 0, :not_before, :now
    FROM intents AS funding LEFT JOIN tasks ON tasks.id = funding.task LEFT JOIN workers ON workers.n = tasks.worker
    WHERE funding.slot = 'create' AND funding.key = :key AND funding.state IN ('queued', 'signed', 'done')
    ON CONFLICT DO NOTHING
""")
#: Cancel an unsigned funding along with its task, so that neither reaches the chain.
_VOID_FUNDING: Final = Sql("""
    UPDATE intents SET state = 'void', done_at = :now WHERE slot = 'create' AND key = :key AND state = 'queued'
""")
_PAYMENTS_FOR: Final = Sql("""
    SELECT generation FROM vouchers WHERE task = :task AND result = :result
    UNION ALL
    SELECT generation FROM json_each(:keys) AS j CROSS JOIN intents
    WHERE slot = 'settle' AND intents.key = j.value AND kind = 'complete' AND output = :result
""")
PAYEE: Final = Sql("SELECT coalesce(payout, address) FROM workers WHERE n = :worker")
#: The most recently active sender.
_LAST_PAYER: Final = Sql("SELECT address FROM senders ORDER BY held_until DESC LIMIT 1")


def task_key(task: TaskId, generation: int) -> str:
    """Return the key shared by the intents of one funding generation."""
    return f"{task}:{generation}"


def find_payer(tx: Transaction) -> Address | None:
    """Return the paying account. A root running without a key still accrues debts against the last key it used."""
    return tx.settings.payer or next((address for (address,) in tx.db.rows(_LAST_PAYER)), None)


def find_payment(tx: Transaction, task: TaskId, result: Cid, *, near: Iterable[int]) -> int | None:
    """Return the generation whose voucher or intent pays for a result, looking at and before the given ones."""
    generations = {last - back for last in near for back in range(min(last, NEARBY_GENERATIONS))}
    keys = [task_key(task, generation) for generation in generations]
    return next((generation for (generation,) in tx.db.rows(_PAYMENTS_FOR, task=task, keys=keys, result=result)), None)


def queue_refund(tx: Transaction, key: str, *, not_before: float | None = None) -> bool:
    """Queue the refund of a funding. Return False if it is settled already, or will never reach the chain."""
    return bool(tx.db.run(SETTLE, n=tx.next("intent"), kind="fail", not_before=not_before, now=tx.now, key=key))


def refund(tx: Transaction, row: TaskRow, generation: int, *, not_before: float | None = None) -> None:
    """Queue the refund of a task's funding, or return its charge now if it never reached the chain."""
    key = task_key(row.id, generation)
    is_queued = (
        not row.on_channels
        and not tx.db.run(_VOID_FUNDING, key=key, now=tx.now)
        and queue_refund(tx, key, not_before=not_before)
    )
    if not is_queued:
        return_charge(tx, row.id, generation, at=tx.now)
