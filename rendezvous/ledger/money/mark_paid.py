"""The transitions that mark a task as ``on_chain``, ``paid`` or ``refunded``.

Each mark is a timestamp on the task and reflects a final block:

- Per-task escrow: ``journal`` calls ``mark_task`` when the transaction that funds, pays or refunds the task is final.
- Payment channels: ``channels`` calls ``mark_vouchers_on_chain`` when collateral covers the task's voucher, and
  ``mark_vouchers_paid`` when the voucher has been redeemed.

Updates match on the funding generation, so a late transaction never marks a task that has been retried since.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.rows import TaskRow
from rendezvous.ledger.money.fundings import task_key
from rendezvous.ledger.money.ops import IntentKind
from rendezvous.ledger.state.transaction import Transaction
from swarm.model import Address, TaskId

_SET_BY_INTENT: Final[Mapping[str, Sql]] = {
    IntentKind.CREATE: Sql("UPDATE tasks SET on_chain = :at WHERE id = :task AND funding_generation = :generation"),
    IntentKind.COMPLETE: Sql("UPDATE tasks SET paid = :at WHERE id = :task AND funding_generation = :generation"),
    IntentKind.FAIL: Sql("UPDATE tasks SET refunded = :at WHERE id = :task AND funding_generation = :generation"),
}
#: The tasks of a range of vouchers. Those of an adopted voucher are among the recovered payments.
_IN_RANGE: Final = (
    "SELECT task, generation FROM vouchers WHERE payer = :payer AND payee = :payee AND n > :after AND n <= :up_to",
    "SELECT task, generation FROM recovered_payments WHERE payee = :payee AND voucher > :after AND voucher <= :up_to",
)
_SET_ON_CHAIN, _SET_PAID = (
    [Sql(f"UPDATE tasks SET {mark} = :at WHERE (id, funding_generation) IN ({tasks})") for tasks in _IN_RANGE]  # noqa: S608 -- only constants are interpolated
    for mark in ("on_chain", "paid")
)
_DONE_INTENTS: Final = Sql("""
    SELECT kind, done_at FROM intents WHERE slot IN ('create', 'settle') AND key = :key AND state = 'done'
""")
_VOUCHER_STATUS: Final = Sql("""
    SELECT n <= covered, n <= paid FROM (
        SELECT payee, n FROM vouchers WHERE task = :task AND generation = :generation
        UNION ALL
        SELECT payee, voucher FROM recovered_payments
        WHERE task = :task AND generation = :generation AND voucher IS NOT NULL
    ) AS voucher CROSS JOIN channels WHERE payer = :payer AND channels.payee = voucher.payee
""")
_CLEAR: Final = Sql("UPDATE tasks SET on_chain = NULL, paid = NULL, refunded = NULL WHERE id = :task")


def mark_task(tx: Transaction, kind: str, task: TaskId | None, generation: int | None, *, at: float | None) -> None:
    """Set the mark for a completed intent of this kind, if it has one. ``at=None`` clears it after a reorg."""
    if kind in _SET_BY_INTENT:
        tx.db.run(_SET_BY_INTENT[kind], at=at, task=task, generation=generation)


def mark_vouchers_on_chain(tx: Transaction, payer: Address, payee: Address, *, old_count: int, new_count: int) -> None:
    """Update ``on_chain`` for a change in the number of vouchers that a channel's funds cover."""
    _mark_range(tx, _SET_ON_CHAIN, payer, payee, old_count=old_count, new_count=new_count)


def mark_vouchers_paid(tx: Transaction, payer: Address, payee: Address, *, old_count: int, new_count: int) -> None:
    """Update ``paid`` for a change in the number of vouchers that a channel has paid out."""
    _mark_range(tx, _SET_PAID, payer, payee, old_count=old_count, new_count=new_count)


def clear_marks(tx: Transaction, tasks: Iterable[TaskId]) -> None:
    """Clear all marks of tasks that start a new funding generation."""
    tx.db.write(_CLEAR, [{"task": task} for task in tasks])


def refresh_marks(tx: Transaction, row: TaskRow, payer: Address) -> None:
    """Derive a task's marks from its current generation, after a recovery has changed either."""
    task, generation = row.id, row.funding_generation
    clear_marks(tx, [task])
    for kind, done_at in tx.db.rows(_DONE_INTENTS, key=task_key(task, generation)):
        mark_task(tx, kind, task, generation, at=done_at)
    for is_covered, is_paid in tx.db.rows(_VOUCHER_STATUS, payer=payer, task=task, generation=generation):
        mark_task(tx, IntentKind.CREATE, task, generation, at=tx.now if is_covered else None)
        mark_task(tx, IntentKind.COMPLETE, task, generation, at=tx.now if is_paid else None)


def _mark_range(
    tx: Transaction, statements: Iterable[Sql], payer: Address, payee: Address, *, old_count: int, new_count: int
) -> None:
    if old_count != new_count:
        at = tx.now if new_count > old_count else None
        after, up_to = sorted((old_count, new_count))
        for statement in statements:
            tx.db.write(statement, [{"at": at, "payer": payer, "payee": payee, "after": after, "up_to": up_to}])
