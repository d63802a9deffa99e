"""The ledger's payment hooks, which turn task transitions into intents and vouchers.

This is one of two safeguards against double payment. An intent is written in the *same transaction* as the transition
that causes it, and each funding generation has exactly one settlement intent, either a payment or a refund. The other
safeguard is the sender's nonce (``journal.py``). This module does not access the chain.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.admin_ops import SetAllowance
from rendezvous.ledger.models.ops import Submit
from rendezvous.ledger.models.rows import TaskRow
from rendezvous.ledger.money import ious, journal
from rendezvous.ledger.money.allowances import charge, check, find_excess, open_budget, set_allowance
from rendezvous.ledger.money.channels import Channels
from rendezvous.ledger.money.fundings import PAYEE, SETTLE, find_payer, find_payment, refund, task_key
from rendezvous.ledger.money.headroom import Headroom
from rendezvous.ledger.money.mark_paid import clear_marks
from rendezvous.ledger.money.ops import (
    AddIntent,
    AdoptVoucher,
    ClaimSender,
    HoldUnfunded,
    RequireLimits,
    ResumeSender,
    RetryParked,
    SaveAudit,
    SeeChannels,
    WriteJournal,
)
from rendezvous.ledger.money.recovery import events, report
from rendezvous.ledger.money.recovery.payments import Payments
from rendezvous.ledger.money.recovery.rows import list_missing, load_payment
from rendezvous.ledger.money.reset import MoveOpenRewards, move_open_rewards
from rendezvous.ledger.state.money import PaidTransition
from rendezvous.ledger.state.rules import HAS_SPENDING_LIMITS, RECOVERIES
from rendezvous.ledger.state.transaction import Transaction
from swarm.model import TERMINAL, Address, Cid, JobId, Refusal, RefusalCode, Status, TaskId, Wei
from swarm.wire.workers import AWAITING_FUNDING

#: The handler for each payment operation.
OPERATIONS: Final[Mapping[type, Callable[[Transaction, Any], Any]]] = {
    SetAllowance: set_allowance,
    ClaimSender: journal.claim_sender,
    RequireLimits: lambda tx, _: tx.set_counter(HAS_SPENDING_LIMITS, 1),
    HoldUnfunded: journal.hold_unfunded,
    AddIntent: journal.add_intent,
    RetryParked: journal.retry_parked,
    ResumeSender: journal.resume_sender,
    MoveOpenRewards: move_open_rewards,
    WriteJournal: journal.record,
    SaveAudit: journal.save_audit,
    AdoptVoucher: lambda tx, op: Channels(tx, op.payer).adopt(op),
    events.ImportEvents: events.import_events,
    report.ResumePaidWork: report.resume,
    report.ReleaseUnknown: report.release,
    SeeChannels: lambda tx, op: sum(Channels(tx, op.payer).update_from_chain(each, op.number) for each in op.seen),
}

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
#: Funding a generation twice violates a unique constraint and aborts the transaction.
FUND: Final = Sql("""
    INSERT INTO intents (n, slot, key, kind, sender, task, generation, amount_wei, state, tries, delays, created_at)
    VALUES (:n, 'create', :key, 'create', :sender, :task, :generation, :amount_wei, 'queued', 0, 0, :now)
""")
HOLD: Final = Sql("""
    INSERT INTO held_payments (task, fence, generation, worker, payee, result)
    SELECT :task, :fence, :generation, n, coalesce(payout, address), :result FROM workers WHERE n = :worker
""")
FORFEIT: Final = Sql("UPDATE held_payments SET result = NULL WHERE task = :task AND fence = :fence")
HELD: Final = Sql("SELECT generation, worker, payee, result FROM held_payments WHERE task = :task ORDER BY fence")
DELETE_HELD: Final = Sql("DELETE FROM held_payments WHERE task = :task")
#: A parked funding can be retried once it has a payment.
PAY_HELD: Final = Sql("""
    INSERT INTO intents (n, slot, key, kind, sender, task, generation, amount_wei, payee, output, state, tries, delays,
                         created_at)
    SELECT :n, 'settle', key, 'complete', sender, task, generation, amount_wei, :payee, :output, 'queued', 0, 0, :now
    FROM intents WHERE slot = 'create' AND key = :key
""")


class Hooks:
    """The payment hooks for one transaction. See ``rendezvous.ledger.state.money.Money``."""

    def __init__(self, tx: Transaction) -> None:
        self._tx: Final = tx
        #: Accepted submissions, which define their jobs' spending limits.
        self._checked: list[Submit] = []
        self._reported_as_paid: set[TaskId] = set()
        self._headroom: Final = Headroom(tx)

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
        self._headroom.flush()
        for op in self._checked:
            open_budget(self._tx, op)
        self._checked.clear()
        self._charge_and_fund([transition.row for transition in transitions if transition.to not in TERMINAL])
        for transition in transitions:
            if transition.to in TERMINAL:
                self._settle(transition)

    def hold(self, row: TaskRow, result: Cid) -> bool:
        """Set the task's funding aside for this result, and start the next generation if the limits allow it."""
        if self.check(row.job_id, int(row.reward_wei)) is not None or not self.can_afford_rerun(row):
            return False
        if self._tx.counter(HAS_SPENDING_LIMITS):
            self._headroom.reserve_rerun(row)
        generation = row.funding_generation
        self._tx.db.run(HOLD, task=row.id, fence=row.fence, generation=generation, worker=row.worker, result=result)
        row.funding_generation += 1
        self._charge_and_fund([row])
        return True

    def can_afford_rerun(self, row: TaskRow) -> bool:
        return not self._tx.counter(HAS_SPENDING_LIMITS) or self._headroom.can_afford_rerun(row)

    def forfeit(self, row: TaskRow, fence: int) -> None:
        self._tx.db.run(FORFEIT, task=row.id, fence=fence)

    def keep_charge(self, row: TaskRow) -> None:
        self._reported_as_paid.add(row.id)

    def may_still_complete(self, row: TaskRow) -> bool:
        """Return True if a cancelled task can still be paid: until its refund is signed, or spent on other tasks."""
        tx, generation = self._tx, row.funding_generation
        tx.write()  # flush, so that earlier charges in this transaction count
        if find_excess(tx, row.id, generation, job=row.job_id, owner="", amount_wei=int(row.reward_wei)):
            return False
        if not row.on_channels:
            return bool(tx.db.rows(OPEN_REFUND, key=task_key(row.id, generation)))
        if row.worker is None or self.check_affordable(row, row.worker) is not None:
            return False
        self.reserve(row, row.worker)  # the cancellation has freed its reservation
        return True

    def check_affordable(self, row: TaskRow, worker: int | None = None) -> Refusal | None:
        hold = self._headroom.check(row, worker) if self._tx.counter(HAS_SPENDING_LIMITS) else None
        if hold is None:
            return None
        return Refusal(RefusalCode.PAUSED, f"{hold.message}; {hold.hint}", details={"stall": AWAITING_FUNDING})

    def reserve(self, row: TaskRow, worker: int) -> None:
        if self._tx.counter(HAS_SPENDING_LIMITS):
            self._headroom.reserve(row, worker)

    def set_aside(self, row: TaskRow) -> None:
        self._headroom.set_aside(row)

    def has_collateral(self, worker: int, amount_wei: Wei) -> bool:
        return self._headroom.has_collateral(worker, amount_wei)

    def issue_ious(self, results: Sequence[tuple[TaskRow, Cid]]) -> Mapping[tuple[TaskId, Cid], str]:
        return ious.issue(self._tx, results)

    def begin_recovery(self) -> None:
        report.begin(self._tx)

    def redeem_ious(self, worker: int, ious: Iterable[str], *, fences: range) -> None:
        if self._was_restored:
            self._recovered.add_ious(worker, ious, fences=fences)
            self._recovered.examine()

    def advance_recovery(self) -> bool:
        return self._payer is not None and report.advance(self._tx, self._payer)

    def find_prepaid(self, tasks: Iterable[TaskId]) -> set[TaskId]:
        return self._recovered.tasks.find_prepaid(tasks) if self._was_restored else set()

    def list_missing_prepaid(self, job: JobId) -> set[TaskId]:
        return list_missing(self._tx, job)

    @functools.cached_property
    def _payer(self) -> Address | None:
        return find_payer(self._tx)

    @functools.cached_property
    def _recovered(self) -> Payments:
        return Payments(self._tx, self._payer or "")

    @property
    def _was_restored(self) -> bool:
        return self._tx.counter(RECOVERIES) > 0 and self._payer is not None

    def _charge_and_fund(self, rows: Sequence[TaskRow]) -> None:
        tx = self._tx
        if rows and self._was_restored:
            rows = self._recovered.tasks.prepare(rows)
        charge(tx, rows)
        rows = [row for row in rows if not row.on_channels]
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

    def _settle(self, transition: PaidTransition) -> None:
        """Pay or refund each funding generation of a task that has ended."""
        tx, row = self._tx, transition.row
        has_held = row.funding_generation > 1
        paid = self._finish_recovered(row, transition.to)
        if has_held or paid:
            self._settle_held(row, transition.to, paid)
        if row.requirements.prepaid or (transition.to is Status.COMPLETED and row.result in paid):
            return
        # A result that arrives after a cancellation may repeat a held one, which the cancellation has paid.
        may_repeat = transition.to is Status.COMPLETED and has_held
        if may_repeat and (generation := find_payment(tx, row.id, row.result or "", near=[row.funding_generation])):
            self._recovered.tasks.move(row, generation)
        elif transition.to is Status.COMPLETED and not row.is_unpaid:
            self._pay(row)
        elif not self._is_in_adopted_voucher(row):
            refund(tx, row, row.funding_generation, not_before=transition.lease_until)

    def _finish_recovered(self, row: TaskRow, status: Status) -> set[Cid]:
        """Return the results of a task that were paid before a recovery.

        A lost cancellation may have paid a held result, whose IOU cannot show that. Only its worker's voucher does.
        """
        if not self._was_restored:
            return set()
        if status is Status.COMPLETED and row.on_channels and row.result is not None:
            held = load_payment(self._tx, row.id, row.result)
            if held is not None and held.is_held and not held.is_recorded:
                self._recovered.add_vouchered(row, row.funding_generation, payee=held.payee, result=row.result)
        return self._recovered.tasks.finish(row)

    def _is_in_adopted_voucher(self, row: TaskRow) -> bool:
        """Attribute an adopted voucher to a result that its worker reported as paid, without sending an IOU."""
        if row.id not in self._reported_as_paid or row.result is None:
            return False
        ((payee,),) = self._tx.db.rows(PAYEE, worker=row.worker)
        return self._recovered.add_vouchered(row, row.funding_generation, payee=payee, result=row.result)

    def _pay(self, row: TaskRow) -> None:
        """Pay a completed task's assignee, with a voucher or an intent."""
        tx, key = self._tx, task_key(row.id, row.funding_generation)
        if not row.on_channels:
            if not tx.db.run(PAY_INSTEAD, key=key):
                tx.db.run(SETTLE, n=tx.next("intent"), kind="complete", not_before=None, now=tx.now, key=key)
        elif self._payer is not None and row.worker is not None and row.result is not None:
            Channels(tx, self._payer).accept(row, worker=row.worker, result=row.result)

    def _settle_held(self, row: TaskRow, status: Status, paid: set[Cid]) -> None:
        """Pay for the earlier fetches of a finished task, unless it failed. A result that was resent is paid once."""
        tx, seen = self._tx, {row.result, *paid}
        for generation, worker, payee, result in tx.db.rows(HELD, task=row.id):
            if status is Status.FAILED or result is None or result in seen:
                refund(tx, row, generation)
            elif not row.on_channels:
                key = task_key(row.id, generation)
                tx.db.run(PAY_HELD, n=tx.next("intent"), payee=payee, output=result, now=tx.now, key=key)
            elif self._payer and not self._recovered.add_vouchered(row, generation, payee=payee, result=result):
                Channels(tx, self._payer).pay(row, generation, worker=worker, payee=payee, result=result)
            seen.add(result)
        tx.db.run(DELETE_HELD, task=row.id)
