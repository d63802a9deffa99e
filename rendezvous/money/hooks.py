"""The ledger's payment hooks, which turn task transitions into intents and vouchers.

This is one of two safeguards against double payment. An intent is written in the *same transaction* as the transition
that causes it, and each funding generation has exactly one settlement intent, either a payment or a refund. The other
safeguard is the sender's nonce (``journal.py``). This module does not access the chain.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.admin_ops import SetAllowance
from rendezvous.ledger.models.ops import Submit
from rendezvous.ledger.models.rows import TaskRow
from rendezvous.ledger.state.hooks import PaidTransition
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.money import journal
from rendezvous.money.allowances import charge, check, open_budget, return_charge, set_allowance
from rendezvous.money.channels import Channels
from rendezvous.money.mark_paid import clear_marks
from rendezvous.money.ops import (
    AddIntent,
    AdoptVoucher,
    ClaimSender,
    IntentKind,
    ResumeSender,
    RetryParked,
    SeeChannels,
    WriteJournal,
)
from rendezvous.money.reader import MoneyReader
from swarm.model import TERMINAL, Address, JobId, Refusal, Status, TaskId, Wei

__all__ = ["OPERATIONS", "Hooks", "MoneyReader", "task_key"]

#: The handler for each payment operation.
OPERATIONS: Final[Mapping[type, Callable[[Transaction, Any], Any]]] = {
    SetAllowance: set_allowance,
    ClaimSender: journal.claim_sender,
    AddIntent: journal.add_intent,
    RetryParked: journal.retry_parked,
    ResumeSender: journal.resume_sender,
    WriteJournal: journal.record,
    AdoptVoucher: lambda tx, op: Channels(tx, op.payer).adopt(op),
    SeeChannels: lambda tx, op: sum(Channels(tx, op.payer).update_from_chain(each, op.number) for each in op.seen),
}

#: Create a generation's settlement intent. The amount comes from the funding, and the payee from the task.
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
#: Convert an unsigned refund to a payment when a late result arrives.
PAY_INSTEAD: Final = Sql("""
    UPDATE intents SET kind = 'complete', not_before = NULL,
        payee = (SELECT coalesce(workers.payout, workers.address) FROM tasks JOIN workers ON workers.n = tasks.worker
                 WHERE tasks.id = intents.task),
        output = (SELECT result FROM tasks WHERE tasks.id = intents.task)
    WHERE slot = 'settle' AND key = :key AND kind = 'fail' AND state = 'queued'
""")
#: Cancel an unsigned funding along with its task, so that neither reaches the chain.
VOID_FUNDING: Final = Sql("""
    UPDATE intents SET state = 'void', done_at = :now WHERE slot = 'create' AND key = :key AND state = 'queued'
""")
#: Funding a generation twice violates a unique constraint and aborts the transaction.
FUND: Final = Sql("""
    INSERT INTO intents (n, slot, key, kind, sender, task, generation, amount_wei, state, tries, delays, created_at)
    VALUES (:n, 'create', :key, 'create', :sender, :task, :generation, :amount_wei, 'queued', 0, 0, :now)
""")
#: The most recently active sender.
LAST_PAYER: Final = Sql("SELECT address FROM senders ORDER BY held_until DESC LIMIT 1")


def task_key(task: TaskId, generation: int) -> str:
    """Return the key shared by the intents of one funding generation."""
    return f"{task}:{generation}"


class Hooks:
    """The payment hooks for one transaction. See ``rendezvous.ledger.state.hooks.Money``."""

    def __init__(self, tx: Transaction) -> None:
        self._tx: Final = tx
        #: Accepted submissions, which define their jobs' spending limits.
        self._checked: list[Submit] = []

    def check(self, job: JobId, total_wei: Wei, opened_by: Submit | None = None) -> Refusal | None:
        """Reject rewards that exceed the job's budget or its owner's allowance."""
        self._tx.write()  # flush, so that earlier charges in this transaction count
        refusal = check(self._tx, job, total_wei, opened_by)
        if refusal is None and opened_by is not None:
            self._checked.append(opened_by)
        return refusal

    def after_transitions(self, transitions: Sequence[PaidTransition]) -> None:
        """Charge for new fundings, and write the intents and vouchers for these transitions.

        Raises:
            StatementFailed: A funding or voucher already exists.
        """
        for op in self._checked:
            open_budget(self._tx, op)
        self._checked.clear()
        to_fund = [transition.row for transition in transitions if transition.to not in TERMINAL]
        charge(self._tx, to_fund)
        self._fund([row for row in to_fund if not row.on_channels])
        for transition in transitions:
            if transition.to in TERMINAL:
                is_paid = transition.to is Status.COMPLETED and not transition.row.is_unpaid
                if transition.row.on_channels:
                    self._settle_on_channel(transition.row, is_paid=is_paid)
                else:
                    self._settle(transition, is_paid=is_paid)

    def may_still_complete(self, row: TaskRow) -> bool:
        """Return True if a cancelled task can still be paid, which is the case until its refund is signed."""
        if row.on_channels:
            return True  # there is no refund to conflict with, and the worker was promised the reward
        return bool(self._tx.db.rows(OPEN_REFUND, key=task_key(row.id, row.funding_generation)))

    @functools.cached_property
    def _payer(self) -> Address | None:
        """The paying account. A root running without a key still accrues debts against the last key it used."""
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

    def _settle_on_channel(self, row: TaskRow, *, is_paid: bool) -> None:
        """Write a voucher for accepted work. Otherwise return the charge, since nothing was locked for the task."""
        if not is_paid:
            return_charge(self._tx, row.id, row.funding_generation, at=self._tx.now)
        elif self._payer is not None and row.worker is not None and row.result is not None:
            Channels(self._tx, self._payer).accept(row, worker=row.worker, result=row.result)

    def _settle(self, transition: PaidTransition, *, is_paid: bool) -> None:
        """Queue either a payment or a refund, once per funding."""
        tx, row = self._tx, transition.row
        key = task_key(row.id, row.funding_generation)
        if is_paid and tx.db.run(PAY_INSTEAD, key=key):
            return
        voided = not is_paid and tx.db.run(VOID_FUNDING, key=key, now=tx.now)
        if not voided:
            kind = IntentKind.COMPLETE if is_paid else IntentKind.FAIL
            values = {"n": tx.next("intent"), "kind": kind.value, "not_before": transition.lease_until}
            if tx.db.run(SETTLE, **values, now=tx.now, key=key):
                return
        if not is_paid:  # the funding was cancelled, parked or never requested
            return_charge(tx, row.id, row.funding_generation, at=tx.now)
