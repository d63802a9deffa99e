"""The evidence for rewards that were earned after the backup, and the decision to pay them.

A result identifies a fetch, because its manifest names the task and the worker. Each is paid once. A reward that has
left the root is recorded whatever it costs. One that was only promised is paid if its limits allow it, and otherwise
waits for the operator. The amounts do not depend on the order in which the evidence arrives.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.rows import TaskRow
from rendezvous.ledger.money import allowances, ious
from rendezvous.ledger.money.channels import Channels
from rendezvous.ledger.money.fundings import NEARBY_GENERATIONS, find_payment
from rendezvous.ledger.money.mark_paid import refresh_marks
from rendezvous.ledger.money.ops import IntentKind, IntentState
from rendezvous.ledger.money.recovery.escrow import Funding
from rendezvous.ledger.money.recovery.rows import (
    Payment,
    State,
    build_payment,
    discard_payment,
    list_payments,
    load_payment,
    save_payment,
)
from rendezvous.ledger.money.recovery.tasks import FIRST_SPARE_GENERATION, HELD, PaidTasks
from rendezvous.ledger.state.transaction import Transaction
from swarm.model import Address, Cid

#: Payments per transaction. Each takes about twenty statements.
_BATCH: Final = 250

#: An escrow payment is not examined until the chain has been read, because it may be there.
_TO_EXAMINE: Final = Sql("""
    SELECT task, result FROM recovered_payments
    WHERE state = :state AND (on_channels = 1 OR (SELECT is_read FROM recovery) = 1) ORDER BY n LIMIT :limit
""")
_UNNAMED_PAYMENT: Final = Sql("SELECT key FROM intents WHERE task IS NULL AND kind = 'complete' AND output = :result")
_OWNERS: Final = Sql("SELECT owner FROM allowances")


class Payments:
    """The recovered payments of one payer, in one transaction."""

    def __init__(self, tx: Transaction, payer: Address) -> None:
        self.tasks: Final = PaidTasks(tx, payer)
        self._tx: Final = tx
        self._payer: Final = payer
        self._channels: Final = Channels(tx, payer)

    def add_ious(self, worker: int, texts: Iterable[str], *, fences: range) -> None:
        """Store a worker's IOUs for ``examine``. Those of other ``fences`` are ones that the ledger has not lost."""
        tx = self._tx
        owners = {ious.mask_owner(tx, owner): owner for (owner,) in tx.db.rows(_OWNERS)}
        for text in texts:
            iou = ious.verify(tx, text)
            if iou is None or iou.fence not in fences:
                continue
            known = load_payment(tx, iou.task, iou.result)
            if known is not None and known.fence > iou.fence:
                continue
            if known is not None and known.is_recorded:
                known.worker, known.fence, known.is_held, known.confirms = worker, iou.fence, iou.is_held, iou.confirms
                self.tasks.record(known)
            elif known is None or known.is_held:
                terms = msgspec.structs.asdict(iou) | {"owner": owners.get(iou.owner, "")}
                save_payment(tx, Payment(**terms, worker=worker))

    def add_paid(self, funding: Funding, *, payee: Address, result: Cid, reward_wei: str) -> None:
        """Record a payment from escrow that the chain has made for a known task."""
        payment = self._load_or_build(funding, payee, result, reward_wei)
        payment.generation = funding.generation
        self.tasks.record(payment)

    def add_promised(self, funding: Funding, *, payee: Address, result: Cid, reward_wei: str) -> None:
        """Store a reward that the ledger owes, but whose funding the chain has used for something else."""
        payment = self._load_or_build(funding, payee, result, reward_wei)
        payment.state, payment.delivery, payment.is_held = State.NEW.value, None, 0
        save_payment(self._tx, payment)

    def add_vouchered(self, row: TaskRow, generation: int, *, payee: Address, result: Cid) -> bool:
        """Record that an adopted voucher includes a result's reward. Return False if none can."""
        if self._channels.find_unexplained(payee) < int(row.reward_wei):
            return False
        payment = self._load_or_build(Funding(row.id, generation), payee, result, row.reward_wei)
        payment.generation, payment.on_channels, payment.state = generation, 1, State.RECORDED.value
        payment.voucher = self._channels.explain(payee, int(row.reward_wei))
        save_payment(self._tx, payment)
        refresh_marks(self._tx, row, self._payer)
        return True

    def examine(self) -> bool:
        """Examine one batch of stored payments. Return True if there were any."""
        batch = [
            key
            for state in (State.APPROVED, State.NEW)
            for key in self._tx.db.rows(_TO_EXAMINE, state=state.value, limit=_BATCH)
        ]
        for task, result in batch:
            if (payment := load_payment(self._tx, task, result)) is not None:
                self._examine(payment)
        return bool(batch)

    def _examine(self, payment: Payment) -> None:
        tx, row = self._tx, self._tx.tasks_by_id([payment.task]).get(payment.task)
        generations = [payment.generation] if row is None else [payment.generation, row.funding_generation]
        if not payment.on_channels and self._name_payment(payment):
            self.tasks.record(payment)
        elif find_payment(tx, payment.task, payment.result, near=generations):
            discard_payment(tx, payment.task, payment.result)
        elif payment.is_held and not self._is_confirmed(payment):
            payment.state = State.HELD.value
            save_payment(tx, payment)
        else:
            held = {result: generation for generation, result, _ in tx.db.rows(HELD, task=payment.task)}
            payment.generation = held.get(payment.result) or self.tasks.choose_generation(payment)
            self._pay_within_limits(payment)

    def _name_payment(self, payment: Payment) -> bool:
        """Find a result's payment among those that are known only by hash, and set its generation."""
        hashes = {key for (key,) in self._tx.db.rows(_UNNAMED_PAYMENT, result=payment.result)}
        nearby = range(NEARBY_GENERATIONS if hashes else 0)
        for generation in (first + n for n in nearby for first in (payment.generation, 1, FIRST_SPARE_GENERATION)):
            if (funding := Funding(payment.task, generation)).hash in hashes:
                self.tasks.escrow.name(funding)
                payment.generation = generation
                return True
        return False

    def _is_confirmed(self, held: Payment) -> bool:
        """Return whether the IOU of the fetch that completed a task lists a held result as paid."""
        result = ious.abbreviate(held.result)
        return any(each.is_recorded and result in each.confirms.split() for each in list_payments(self._tx, held.task))

    def _pay_within_limits(self, payment: Payment) -> None:
        tx, payee, result, reward_wei = self._tx, payment.payee, payment.result, int(payment.reward_wei)
        vouchered_wei = self._channels.find_unexplained(payee) if payment.on_channels else 0
        is_limited = vouchered_wei < reward_wei and payment.state != State.APPROVED
        if is_limited and allowances.find_excess(
            tx, *payment.funding, amount_wei=reward_wei, job=payment.job, owner=payment.owner
        ):
            payment.state = State.OWED.value
            save_payment(tx, payment)
            return
        if vouchered_wei:
            payment.voucher = self._channels.explain(payee, reward_wei)
        elif payment.on_channels:
            self._channels.add_debt(*payment.funding, payee=payee, result=result, reward_wei=reward_wei)
        else:
            escrow, funding = self.tasks.escrow, payment.funding
            escrow.fund(funding, payment.reward_wei)
            escrow.put(IntentKind.COMPLETE, funding, payment.reward_wei, IntentState.QUEUED, payee=payee, output=result)
        self.tasks.record(payment)

    def _load_or_build(self, funding: Funding, payee: Address, result: Cid, reward_wei: str) -> Payment:
        known = load_payment(self._tx, funding.task, result)
        return known or build_payment(self._tx, funding, payee=payee, result=result, reward_wei=reward_wei)
