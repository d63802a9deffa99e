"""The ledger's three hooks for money, and the intents that a task's moves write.

Two rules make the ledger one of the two locks against paying twice. An intent is written in the *same transaction* as
the move that causes it, and there is one settling intent for each generation of a task, be it a payment or a refund.
The other lock is the sender's nonce (``journal.py``); the chain itself isn't known here.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.admin_ops import SetAllowance
from rendezvous.ledger.models.ops import Submit
from rendezvous.ledger.models.rows import TaskRow
from rendezvous.ledger.state.hooks import Moved
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.money import journal
from rendezvous.money.allowances import charge, check, give_back, open_budget, set_allowance
from rendezvous.money.channels import Channels
from rendezvous.money.mark_paid import clear_marks
from rendezvous.money.ops import (
    AddIntent,
    AdoptVoucher,
    ClaimSender,
    IntentKind,
    Record,
    ResumeSender,
    RetryParked,
    SeeChannels,
)
from rendezvous.money.reader import MoneyReader
from swarm.model import TERMINAL, Address, JobId, Refusal, Status, TaskId, Wei

__all__ = ["OPERATIONS", "Hooks", "MoneyReader", "task_key"]

#: What is done for each operation on money.
OPERATIONS: Final[Mapping[type, Callable[[Transaction, Any], Any]]] = {
    SetAllowance: set_allowance,
    ClaimSender: journal.claim_sender,
    AddIntent: journal.add_intent,
    RetryParked: journal.retry_parked,
    ResumeSender: journal.resume_sender,
    Record: journal.record,
    AdoptVoucher: lambda tx, op: Channels(tx, op.payer).adopt(op),
    SeeChannels: lambda tx, op: sum(Channels(tx, op.payer).see(each, op.number) for each in op.seen),
}

#: The settling intent of a generation: what it settles is the funding's, whom it pays is the task's.
SETTLE: Final = Sql("""
    INSERT INTO intents (n, slot, key, kind, sender, task, generation, amount_wei, payee, output, state, tries, delays,
                         not_before, created_at)
    SELECT :n, 'settle', funding.key, :kind, funding.sender, funding.task, funding.generation, funding.amount_wei,
           coalesce(workers.payout, workers.address), tasks.result, 'queued', 0, 0, :not_before, :now
    FROM intents AS funding JOIN tasks ON tasks.id = funding.task LEFT JOIN workers ON workers.n = tasks.worker
    WHERE funding.slot = 'create' AND funding.key = :key AND funding.state IN ('queued', 'signed', 'done')
    ON CONFLICT DO NOTHING
""")
OPEN_REFUND: Final = Sql("""
    SELECT n FROM intents WHERE slot = 'settle' AND key = :key AND kind = 'fail' AND state = 'queued'
""")
#: A refund that nobody has signed becomes a payment: the result came after all.
PAY_INSTEAD: Final = Sql("""
    UPDATE intents SET kind = 'complete', not_before = NULL,
        payee = (SELECT coalesce(workers.payout, workers.address) FROM tasks JOIN workers ON workers.n = tasks.worker
                 WHERE tasks.id = intents.task),
        output = (SELECT result FROM tasks WHERE tasks.id = intents.task)
    WHERE slot = 'settle' AND key = :key AND kind = 'fail' AND state = 'queued'
""")
#: A funding that was never signed is called off with its task: the chain needn't hear of either.
VOID_FUNDING: Final = Sql("""
    UPDATE intents SET state = 'void', done_at = :now WHERE slot = 'create' AND key = :key AND state = 'queued'
""")
#: A task that was funded in this generation already has such an intent, which ends the transaction.
FUND: Final = Sql("""
    INSERT INTO intents (n, slot, key, kind, sender, task, generation, amount_wei, state, tries, delays, created_at)
    VALUES (:n, 'create', :key, 'create', :sender, :task, :generation, :amount_wei, 'queued', 0, 0, :now)
""")
#: Who was the last to sign with a key of its own.
LAST_PAYER: Final = Sql("SELECT address FROM senders ORDER BY held_until DESC LIMIT 1")


def task_key(task: TaskId, generation: int) -> str:
    """The key of a task's intents."""
    return f"{task}:{generation}"


class Hooks:
    """What one transaction means in money; see ``rendezvous.ledger.state.hooks.Money``."""

    def __init__(self, tx: Transaction) -> None:
        self._tx: Final = tx
        #: Submissions that were checked: they say what their jobs may spend.
        self._checked: list[Submit] = []

    def check(self, job: JobId, total_wei: Wei, opened_by: Submit | None = None) -> Refusal | None:
        """Refuse rewards that the job or its owner has no room for."""
        self._tx.write()  # what was promised just before counts
        refusal = check(self._tx, job, total_wei, opened_by)
        if refusal is None and opened_by is not None:
            self._checked.append(opened_by)
        return refusal

    def after_moves(self, moves: Sequence[Moved]) -> None:
        """Charge for what is to be funded, and write the intents and vouchers of moves.

        Raises:
            StatementFailed: a funding or a voucher was there already.
        """
        for op in self._checked:
            open_budget(self._tx, op)
        self._checked.clear()
        new = [moved.row for moved in moves if moved.to not in TERMINAL]
        charge(self._tx, new)
        self._fund([row for row in new if not row.on_channels])
        for moved in moves:
            if moved.to in TERMINAL:
                is_paid = moved.to is Status.COMPLETED and not moved.row.is_unpaid
                if moved.row.on_channels:
                    self._end_on_channel(moved.row, is_paid=is_paid)
                else:
                    self._settle(moved, is_paid=is_paid)

    def may_still_complete(self, row: TaskRow) -> bool:
        """Whether a cancelled task's result is paid for: not once somebody has signed its refund."""
        if row.on_channels:
            return True  # nothing was taken back from anybody, and the worker was promised its reward
        return bool(self._tx.db.rows(OPEN_REFUND, key=task_key(row.id, row.funding_generation)))

    @functools.cached_property
    def _payer(self) -> Address | None:
        """Whose key pays. A root that runs without one for a while still owes what was promised: by the last key."""
        if self._tx.settings.payer is not None:
            return self._tx.settings.payer
        return next((address for (address,) in self._tx.db.rows(LAST_PAYER)), None)

    def _fund(self, rows: Sequence[TaskRow]) -> None:
        tx = self._tx
        clear_marks(tx, [row.id for row in rows if row.funding_generation > 1])
        if self._payer is None:
            return
        intents = [
            {
                "n": tx.next("intent"),
                "key": task_key(row.id, row.funding_generation),
                "sender": self._payer,
                "task": row.id,
                "generation": row.funding_generation,
                "amount_wei": row.reward_wei,
                "now": tx.now,
            }
            for row in rows
        ]
        tx.db.write(FUND, intents)

    def _end_on_channel(self, row: TaskRow, *, is_paid: bool) -> None:
        """Accepted work is owed at once; for other tasks nothing was ever locked."""
        if not is_paid:
            give_back(self._tx, row.id, row.funding_generation, at=self._tx.now)
        elif self._payer is not None and row.worker is not None and row.result is not None:
            Channels(self._tx, self._payer).accept(row, worker=row.worker, result=row.result)

    def _settle(self, moved: Moved, *, is_paid: bool) -> None:
        """Pay a completed task's worker, or take the reward back: one of the two, once for each funding."""
        tx, row = self._tx, moved.row
        key = task_key(row.id, row.funding_generation)
        if is_paid and tx.db.run(PAY_INSTEAD, key=key):
            return
        called_off = not is_paid and tx.db.run(VOID_FUNDING, key=key, now=tx.now)
        if not called_off:
            kind = IntentKind.COMPLETE if is_paid else IntentKind.FAIL
            values = {"n": tx.next("intent"), "kind": kind.value, "not_before": moved.lease_until}
            if tx.db.run(SETTLE, **values, now=tx.now, key=key):
                return
        if not is_paid:  # its funding was called off or given up, or never asked for
            give_back(tx, row.id, row.funding_generation, at=tx.now)
