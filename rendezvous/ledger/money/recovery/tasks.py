"""The effect of recovered payments on tasks: their funding generations, charges, marks and reservations."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import chain, count
from typing import Final

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.rows import TaskRow
from rendezvous.ledger.money import allowances
from rendezvous.ledger.money.fundings import refund
from rendezvous.ledger.money.ious import abbreviate
from rendezvous.ledger.money.mark_paid import refresh_marks
from rendezvous.ledger.money.ops import IntentKind
from rendezvous.ledger.money.recovery.escrow import EscrowBook, Funding
from rendezvous.ledger.money.recovery.rows import (
    Delivery,
    Payment,
    State,
    build_payment,
    discard_payment,
    list_payments,
    load_payment,
    save_payment,
)
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.reservations import ABSENT_S
from swarm.model import TERMINAL, Address, Cid, JobId, Status, TaskId, Wei

#: A reward whose generation has gone to another worker gets a spare one, far from those that tasks count through.
FIRST_SPARE_GENERATION: Final = 1_000_000

HELD: Final = Sql("SELECT generation, result, fence FROM held_payments WHERE task = :task")
DELETE_HELD: Final = Sql("DELETE FROM held_payments WHERE task = :task AND generation = :generation")
_FORFEIT: Final = Sql("UPDATE held_payments SET result = NULL WHERE task = :task AND fence = :fence")
_RECONSIDER_HELD: Final = Sql("UPDATE recovered_payments SET state = 'new' WHERE task = :task AND state = 'held'")
_SET_DELIVERY: Final = Sql("""
    UPDATE recovered_payments SET delivery = :delivery WHERE task = :task AND delivery IS NOT NULL
""")
#: The tasks with recovered payments, and the hashes that the chain has funded, each with whether it is paid for.
_HISTORY: Final = Sql("""
    SELECT task, delivery IS NOT NULL FROM json_each(:ids) AS j JOIN recovered_payments ON task = j.value
    UNION ALL
    SELECT intents.key, kind = 'complete' FROM json_each(:keys) AS j CROSS JOIN intents
    WHERE slot IN ('create', 'settle') AND intents.key = j.value
""")
_VOUCHERS: Final = Sql("SELECT generation FROM vouchers WHERE task = :task")
_SET_GENERATION: Final = Sql("UPDATE tasks SET funding_generation = :generation WHERE seq = :seq")
_SEEN_AT: Final = Sql("SELECT seen_at FROM workers WHERE n = :worker")
_AMOUNTS: Final = Sql("SELECT excess_wei, approved_wei, begun_at FROM recovery")
_SET_EXCESS: Final = Sql("UPDATE recovery SET excess_wei = :amount_wei")
_SET_APPROVED: Final = Sql("UPDATE recovery SET approved_wei = :amount_wei")


class PaidTasks:
    """The tasks of one payer that were funded or paid before a restore, in one transaction."""

    def __init__(self, tx: Transaction, payer: Address) -> None:
        self.escrow: Final = EscrowBook(tx, payer)
        self._tx: Final = tx
        self._payer: Final = payer

    def record(self, payment: Payment, *, delivery: Delivery = Delivery.DUE) -> None:
        """Charge a payment that has its voucher or intent, and reserve its task for its worker."""
        tx, is_approved = self._tx, payment.state == State.APPROVED
        was_held = tx.db.run(DELETE_HELD, **payment.funding._asdict())
        payment.state, payment.delivery = State.RECORDED.value, None if was_held else delivery.value
        save_payment(tx, payment)
        if not payment.is_held:
            tx.db.run(_RECONSIDER_HELD, task=payment.task)
            for _, result, fence in tx.db.rows(HELD, task=payment.task):
                if result is not None and fence < payment.fence and abbreviate(result) not in payment.confirms.split():
                    tx.db.run(_FORFEIT, task=payment.task, fence=fence)
        self.align(payment.task)  # first, because it may return another generation's charge
        self._charge(payment.funding, payment.job, payment.owner, int(payment.reward_wei), is_approved=is_approved)

    def align(self, task: TaskId) -> None:
        """Make a task's funding and marks agree with the evidence."""
        row = self._tx.tasks_by_id([task]).get(task)
        if row is None:
            return
        if row.status is Status.COMPLETED:
            self._move_to_own_payment(row)
        elif row.status not in TERMINAL:
            if row.status is not Status.ACTIVE:  # otherwise its worker has been promised a reward
                self._make_prepaid(row)
            if not row.requirements.prepaid and self._is_used(Funding(task, row.funding_generation)):
                self._fund_again(row)
        refresh_marks(self._tx, row, self._payer)

    def find_prepaid(self, tasks: Iterable[TaskId]) -> set[TaskId]:
        """Return the new tasks whose cost has been charged or approved already."""
        return {task for task, is_paid in self._read_history(tasks) if is_paid}

    def prepare(self, rows: Sequence[TaskRow]) -> list[TaskRow]:
        """Fund the tasks that have a history from before the restore, and return the others."""
        with_history = {task for task, _ in self._read_history(row.id for row in rows)}
        with_history |= {row.id for row in rows if row.funding_generation > 1}
        for row in self._tx.tasks_by_id(sorted(with_history)).values():  # a submission's own rows are not cached
            funding = Funding(row.id, row.funding_generation)
            # Marks match on the stored generation, which lags behind for a result that has just been held.
            self._tx.db.run(_SET_GENERATION, generation=funding.generation, seq=row.seq)
            paid = self.escrow.find("settle", funding.hash)
            if paid is not None and paid.kind == IntentKind.COMPLETE and paid.payee and paid.output:
                self.escrow.name(funding)
                terms = {"payee": paid.payee, "result": paid.output, "reward_wei": row.reward_wei}
                payment = load_payment(self._tx, row.id, paid.output) or build_payment(self._tx, funding, **terms)
                payment.generation = funding.generation
                self.record(payment, delivery=self._choose_delivery(payment))
            elif not self._make_prepaid(row):
                self._fund_again(row)
            refresh_marks(self._tx, row, self._payer)
        return [row for row in rows if row.id not in with_history]

    def finish(self, row: TaskRow) -> set[Cid]:
        """Note that a task has ended, and return its results that are paid already. The ledger pays the others."""
        tx, payments = self._tx, list_payments(self._tx, row.id)
        if not payments:
            return set()
        if row.requirements.prepaid:
            tx.db.run(_SET_DELIVERY, task=row.id, delivery=None)
        elif row.result is not None:
            discard_payment(tx, row.id, row.result)
        if row.status is Status.COMPLETED:
            self._move_to_own_payment(row)
        for _, result, _ in () if row.status is Status.FAILED else tx.db.rows(HELD, task=row.id):
            discard_payment(tx, row.id, result or "")
        return {payment.result for payment in payments if payment.is_recorded}

    def waive(self, task: TaskId) -> None:
        """Give up on a prepaid task's worker, and offer the task to all workers with a new reward."""
        self._tx.db.run(_SET_DELIVERY, task=task, delivery=Delivery.WAIVED.value)
        row = self._tx.tasks_by_id([task]).get(task)
        if row is not None and row.status not in TERMINAL and row.requirements.prepaid:
            self._tx.hosts.place_now(row, reserved_for=None, prepaid=False)
            self._fund_again(row)

    def move(self, row: TaskRow, generation: int) -> None:
        """Switch a task to another generation, and refund the current one unless it has been used."""
        if generation != row.funding_generation:
            if not self._is_used(Funding(row.id, row.funding_generation)):
                refund(self._tx, row, row.funding_generation)
            row.funding_generation = generation
            self._tx.db.run(_SET_GENERATION, generation=generation, seq=row.seq)
            refresh_marks(self._tx, row, self._payer)

    def choose_generation(self, payment: Payment) -> int:
        """Find a generation for a reward. That of an unfinished task is preferred, because it is charged already."""
        row = self._tx.tasks_by_id([payment.task]).get(payment.task)
        current, leased = [], None
        if row is not None and (row.status is Status.ACTIVE or (row.lease_until or 0.0) > self._tx.now):
            leased = row.funding_generation
        elif row is not None and row.status not in TERMINAL:
            current = [row.funding_generation]
        return next(
            generation
            for generation in chain(current, [payment.generation], count(FIRST_SPARE_GENERATION))
            if generation != leased
            and not self._is_used(Funding(payment.task, generation), unless_refund_is_unsigned=True)
        )

    def _read_history(self, tasks: Iterable[TaskId]) -> list[tuple[TaskId, bool]]:
        by_hash = {Funding(task, 1).hash: task for task in tasks}
        rows = self._tx.db.rows(_HISTORY, ids=[*by_hash.values()], keys=[*by_hash])
        return [(by_hash.get(key, key), is_paid) for key, is_paid in rows]

    def _choose_delivery(self, payment: Payment) -> Delivery:
        """Waive an unexplained payment's result if its worker is absent, and the operator has accepted that cost."""
        tx, reward_wei = self._tx, int(payment.reward_wei)
        ((_, approved_wei, begun_at),) = tx.db.rows(_AMOUNTS)
        seen_at = next((at or 0.0 for (at,) in tx.db.rows(_SEEN_AT, worker=payment.worker)), 0.0)
        if int(approved_wei) < reward_wei or seen_at >= max(begun_at, tx.now - ABSENT_S):
            return Delivery.DUE
        tx.db.run(_SET_APPROVED, amount_wei=str(int(approved_wei) - reward_wei))
        return Delivery.WAIVED

    def _make_prepaid(self, row: TaskRow) -> bool:
        payment = next((each for each in list_payments(self._tx, row.id) if each.delivery == Delivery.DUE), None)
        if payment is not None:
            self.move(row, payment.generation)
            self._tx.hosts.place_now(row, reserved_for=payment.worker, prepaid=True)
        return payment is not None

    def _move_to_own_payment(self, row: TaskRow) -> None:
        payment = load_payment(self._tx, row.id, row.result or "")
        if payment is not None and payment.is_recorded:
            self.move(row, payment.generation)

    def _fund_again(self, row: TaskRow) -> None:
        tx, reward_wei = self._tx, int(row.reward_wei)
        fundings = (Funding(row.id, generation) for generation in count(row.funding_generation))
        funding = next(each for each in fundings if not self._is_used(each))
        self.move(row, funding.generation)
        if not row.on_channels:
            self.escrow.fund(funding, row.reward_wei)
        is_waived = any(payment.delivery == Delivery.WAIVED for payment in list_payments(tx, row.id))
        if is_waived:  # the second reward must not come out of the rest of the job
            tx.db.run(_SET_DELIVERY, task=row.id, delivery=None)
            allowances.extend_budget(tx, row.job_id, reward_wei)
        self._charge(funding, row.job_id, "", reward_wei, is_approved=is_waived)

    def _is_used(self, funding: Funding, *, unless_refund_is_unsigned: bool = False) -> bool:
        """Return whether a generation is settled, or set aside for a result."""
        tx, settlement = self._tx, self.escrow.find("settle", funding)
        if settlement is not None and not (unless_refund_is_unsigned and settlement.is_unsigned_refund):
            return True
        used = [row[0] for statement in (_VOUCHERS, HELD) for row in tx.db.rows(statement, task=funding.task)]
        used += [payment.generation for payment in list_payments(tx, funding.task) if payment.is_recorded]
        return funding.generation in used

    def _charge(self, funding: Funding, job: JobId, owner: str, amount_wei: Wei, *, is_approved: bool) -> None:
        tx = self._tx
        excess_wei = allowances.find_excess(tx, *funding, job=job, owner=owner, amount_wei=amount_wei)
        if excess_wei and not is_approved:
            tx.db.run(_SET_EXCESS, amount_wei=str(int(tx.db.rows(_AMOUNTS)[0][0]) + excess_wei))
        allowances.force_charge(tx, *funding, job=job, owner=owner, amount_wei=amount_wei)
