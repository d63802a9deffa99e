"""The steps of a task's payment, with their transactions."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from rendezvous.ledger.db.reading import Reader, ReadingDatabase
from rendezvous.ledger.money.fundings import NEARBY_GENERATIONS, task_key
from rendezvous.ledger.money.ops import IntentKind, IntentState
from swarm.wire.payments import PaymentStep
from swarm.wire.tasks import TaskView

STEPS: Final = {IntentKind.CREATE: "on_chain", IntentKind.COMPLETE: "paid", IntentKind.FAIL: "refunded"}
_MINED_TX: Final = """
    (SELECT mined_tx FROM transactions AS sent WHERE sent.sender = intents.sender AND sent.nonce = intents.nonce)
"""
_INTENTS: Final = f"""
    SELECT kind, state, amount_wei, payee, done_at, {_MINED_TX} AS tx FROM intents
    WHERE slot IN ('create', 'settle') AND key IN (SELECT value FROM json_each(:keys)) AND state <> 'void'
    ORDER BY generation, slot
"""  # noqa: S608 -- only constants are interpolated
_VOUCHERS: Final = """
    SELECT voucher.payer, voucher.payee, voucher.n, own.reward_wei, voucher.at, cumulative_wei, covered, paid FROM (
        SELECT payer, payee, n, reward_wei FROM vouchers WHERE task = :task
        UNION ALL
        SELECT NULL, payee, voucher, reward_wei FROM recovered_payments WHERE task = :task AND voucher IS NOT NULL
    ) AS own CROSS JOIN channels CROSS JOIN vouchers AS voucher
    WHERE channels.payee = own.payee AND voucher.payer = channels.payer AND voucher.payee = own.payee
        AND voucher.n = own.n AND (own.payer IS NULL OR own.payer = voucher.payer)
    ORDER BY voucher.at
"""
_CHANNEL_INTENTS: Final = f"""
    SELECT amount_wei, done_at, {_MINED_TX} AS tx FROM intents
    WHERE task IS NULL AND kind = :kind AND sender = :payer AND payee = :payee AND state = 'done' AND created_at <= :at
"""  # noqa: S608 -- only constants are interpolated


def read_steps(reader: Reader, task: TaskView) -> tuple[PaymentStep, ...]:
    """Return the past and pending steps of each of a task's rewards."""
    database = reader._database
    row = database.row("SELECT funding_generation FROM tasks WHERE id = :task", task=task.id)
    last = (row.funding_generation if row else 0) + NEARBY_GENERATIONS
    intents = database.rows(_INTENTS, keys=[task_key(task.id, generation + 1) for generation in range(last)])
    steps = [
        PaymentStep(
            step=STEPS[intent.kind],
            amount_wei=intent.amount_wei,
            is_final=intent.state == IntentState.DONE,
            at=intent.done_at,
            payee=intent.payee if intent.kind == IntentKind.COMPLETE else None,
            transaction=intent.tx,
        )
        for intent in intents
    ]
    for voucher in database.rows(_VOUCHERS, task=task.id):
        steps += _list_voucher_steps(database, task, voucher)
    return tuple(steps)


def _list_voucher_steps(database: ReadingDatabase, task: TaskView, voucher: Any) -> Iterator[PaymentStep]:
    for step, kind, is_final, at in (
        ("on_chain", IntentKind.FUND, voucher.n <= voucher.covered, task.on_chain),
        ("paid", IntentKind.PAYOUT, voucher.n <= voucher.paid, task.paid),
    ):
        yield PaymentStep(
            step=step,
            amount_wei=voucher.reward_wei,
            is_final=is_final,
            at=at if is_final else None,
            payee=voucher.payee if step == "paid" else None,
            voucher=voucher.n,
            transaction=_find_transaction(database, kind, voucher, at=at) if is_final and at is not None else None,
        )


def _find_transaction(database: ReadingDatabase, kind: IntentKind, voucher: Any, *, at: float) -> str | None:
    """Return the funding or payout that reached a voucher at the time ``at``. A payee's own redemption has none."""
    rows = database.rows(_CHANNEL_INTENTS, kind=kind.value, payer=voucher.payer, payee=voucher.payee, at=at)
    covering = (row for row in rows if int(row.amount_wei) >= int(voucher.cumulative_wei))
    nearest = min(covering, key=lambda row: abs(row.done_at - at), default=None)
    return nearest.tx if nearest else None
