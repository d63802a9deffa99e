"""The import of contract events from transactions that were signed after the backup.

Each event becomes an intent that is already done, replacing whatever the ledger intended. The contract knows a task
only by a hash. If the ledger cannot match it, the intent has no task until an IOU or a crawl names one.
"""

from __future__ import annotations

from typing import Final

import orjson

from rendezvous.ledger.db.counters import PENDING_NONCE
from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.base import Operation, Value
from rendezvous.ledger.money.allowances import return_charge
from rendezvous.ledger.money.channels import Channels
from rendezvous.ledger.money.fundings import queue_refund
from rendezvous.ledger.money.ops import IntentKind, IntentState
from rendezvous.ledger.money.recovery.escrow import Funding
from rendezvous.ledger.money.recovery.payments import Payments
from rendezvous.ledger.money.recovery.tasks import DELETE_HELD
from rendezvous.ledger.recovery import load_state
from rendezvous.ledger.state.transaction import Transaction
from swarm.model import TERMINAL, Address, Cid, Wei

_NEW_FUNDINGS: Final = Sql("SELECT task, generation FROM intents WHERE n > :after AND kind = 'create' AND task <> ''")
_IS_HELD: Final = Sql("SELECT fence FROM held_payments WHERE task = :task AND generation = :generation")
_REQUEUE_REFUND: Final = Sql("""
    UPDATE intents SET state = 'queued', done_at = NULL WHERE slot = 'settle' AND key = :key AND state = 'void'
""")
_FINISH_WITHDRAWAL: Final = Sql("""
    UPDATE intents SET state = 'done', done_at = :now WHERE n = (
        SELECT min(n) FROM intents
        WHERE sender = :payer AND state = 'queued' AND kind = 'withdraw' AND payee = :payee AND amount_wei = :amount)
""")
_READ_TO: Final = Sql("UPDATE recovery SET read_to = :block, is_read = :is_read")
_SKIP_NONCES: Final = Sql("UPDATE senders SET next_nonce = :nonce WHERE address = :payer AND next_nonce < :nonce")
_RECONSIDER: Final = Sql("UPDATE recovered_payments SET state = 'new' WHERE state IN ('held', 'owed')")
_CHANNELS: Final = Sql("""
    SELECT channels.payee, locked_wei, settled_wei, coalesce(returned_wei, '0')
    FROM channels LEFT JOIN recovered_channels ON recovered_channels.payee = channels.payee WHERE payer = :payer
""")
_SET_COLLATERAL: Final = Sql("UPDATE recovery SET collateral = :collateral WHERE collateral IS NULL")


class ChainEvent(Value, frozen=True, kw_only=True):
    """A contract event, described as the intent that caused it.

    Args:
        hash: The contract's ID of the task, if the event has one.
        funding: The funding with that ID, if the ledger had it.
        result: The CID that a payment names.
    """

    kind: IntentKind
    amount_wei: Wei
    hash: str = ""
    funding: Funding | None = None
    payee: Address | None = None
    result: Cid | None = None


class ImportEvents(Operation[bool], frozen=True, kw_only=True):
    """Import final events, in order. Those of tasks can be imported repeatedly.

    Returns False, having changed nothing, if another root has imported them meanwhile.

    Args:
        known_up_to: The last intent that the caller matched the events against.
        after: The block up to which the caller found all events imported.
        read_to: The block up to which all events are imported afterwards.
        next_nonce: The payer's nonce at that block, if it has no later transaction.
        pending_nonce: The payer's nonce including pending transactions, or 0 if there are none.
    """

    payer: Address
    events: tuple[ChainEvent, ...]
    known_up_to: int
    after: int | None
    read_to: int
    next_nonce: int | None = None
    pending_nonce: int = 0


def import_events(tx: Transaction, op: ImportEvents) -> bool:
    state = load_state(tx)
    if state is None or state.read_to != op.after:
        return False
    payments = Payments(tx, op.payer)
    for funding in map(Funding._make, tx.db.rows(_NEW_FUNDINGS, after=op.known_up_to) if op.events else ()):
        payments.tasks.escrow.known[funding.hash] = funding
    for event in op.events:
        if event.hash:
            _import_task_event(tx, payments, event)
        elif event.kind is IntentKind.WITHDRAW:
            tx.db.run(_FINISH_WITHDRAWAL, now=tx.now, payer=op.payer, payee=event.payee, amount=str(event.amount_wei))
        elif event.kind is IntentKind.CLOSE and event.payee is not None:
            Channels(tx, op.payer).note_closed(event.payee, event.amount_wei)
    tx.db.run(_READ_TO, block=op.read_to, is_read=int(op.next_nonce is not None))
    if op.next_nonce is not None:
        tx.db.run(_SKIP_NONCES, nonce=op.next_nonce, payer=op.payer)
        tx.set_counter(PENDING_NONCE, op.pending_nonce)
        tx.db.run(_RECONSIDER)
        collateral = {payee: str(sum(map(int, amounts))) for payee, *amounts in tx.db.rows(_CHANNELS, payer=op.payer)}
        tx.db.run(_SET_COLLATERAL, collateral=orjson.dumps(collateral).decode())
    return True


def _import_task_event(tx: Transaction, payments: Payments, event: ChainEvent) -> None:
    escrow, amount_wei = payments.tasks.escrow, str(event.amount_wei)
    funding = event.funding or escrow.known.get(event.hash)
    intended = escrow.find(event.kind.slot, funding or event.hash)
    escrow.put(event.kind, funding or event.hash, amount_wei, IntentState.DONE, payee=event.payee, output=event.result)
    if funding is None:
        return
    if event.kind is IntentKind.CREATE:
        _refund_if_unused(tx, funding)
    elif intended is None or intended.kind == IntentKind.FAIL or intended.output != event.result:
        if intended is not None and intended.kind == IntentKind.COMPLETE and intended.payee and intended.output:
            payments.add_promised(funding, payee=intended.payee, result=intended.output, reward_wei=amount_wei)
        if event.payee is not None and event.result is not None:
            payments.add_paid(funding, payee=event.payee, result=event.result, reward_wei=amount_wei)
        else:
            tx.db.run(DELETE_HELD, **funding._asdict())
            return_charge(tx, *funding, at=tx.now)
    payments.tasks.align(funding.task)


def _refund_if_unused(tx: Transaction, funding: Funding) -> None:
    """Queue the refund of a funding that the ledger had given up before it learned that the chain has it."""
    row = tx.tasks_by_id([funding.task]).get(funding.task)
    is_current = row is not None and row.status not in TERMINAL and row.funding_generation == funding.generation
    if not (is_current or tx.db.rows(_IS_HELD, **funding._asdict()) or queue_refund(tx, funding.key)):
        tx.db.run(_REQUEUE_REFUND, key=funding.key)
