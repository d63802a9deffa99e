"""Detection of a ledger that went back unannounced, for example to a disk snapshot or an asynchronous standby.

There are three kinds of evidence, and each starts the recovery that also follows a restore (``recovery``):

- a *mark* (``timeline``) that this root or a worker has seen, and that the ledger does not contain;
- a nonce that the chain has used, and that the ledger has not signed;
- a voucher that exceeds the ledger's debt.

Evidence that the latest recovery accounts for starts no other, so presenting it again has no effect.
"""

from __future__ import annotations

from typing import Final

import orjson

from rendezvous.ledger import recovery, timeline
from rendezvous.ledger.db.counters import COUNTER_GAP, ERA, MAX_FENCES_PER_S, PENDING_NONCE
from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.base import Operation
from rendezvous.ledger.recovery import Cause
from rendezvous.ledger.state.rules import WAITS_FOR_NONCE
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.timeline import Mark
from swarm.model import Address, Wei

_NEXT_NONCE: Final = Sql("SELECT next_nonce FROM senders WHERE address = :payer")
_AFTER_CONFLICTS: Final = Sql("""
    SELECT coalesce(max(nonce) + 1, 0) FROM transactions WHERE sender = :payer AND state IN ('foreign', 'abandoned')
""")
_DEBT: Final = Sql("SELECT owed_wei FROM channels WHERE payer = :payer AND payee = :payee")
#: A running root may hold an epoch that the ledger has lost. It must claim the key again, and forget what it has seen.
_END_CLAIMS: Final = Sql("UPDATE senders SET epoch = epoch + 1000000")
#: If the key was first used after the fork, its anchor is too late a starting point for reading the chain.
_FIND_START: Final = Sql("""
    UPDATE recovery SET read_to = NULL WHERE NOT EXISTS (SELECT 1 FROM transactions WHERE signed_at <= :backup_at)
""")


class CheckMark(Operation[None], frozen=True, kw_only=True):
    """Start a recovery if the ledger lacks a mark. The caller has verified its signature."""

    mark: Mark


class CheckNonce(Operation[None], frozen=True, kw_only=True):
    """Start a recovery if the payer's key has signed an unknown transaction, and end the wait for this check.

    Args:
        nonce: The payer's next nonce on the chain, including pending transactions.
        has_conflict: An unknown transaction has taken the place of one that the ledger signed.
    """

    payer: Address
    nonce: int
    has_conflict: bool = False


class CheckVoucher(Operation[None], frozen=True, kw_only=True):
    """Start a recovery if a voucher exceeds the ledger's debt. The caller has verified its signature."""

    payer: Address
    payee: Address
    cumulative_wei: Wei


def check_mark(tx: Transaction, mark: Mark) -> None:
    current = timeline.get_mark(tx)
    if mark.origin != current.origin or mark.era < current.era - 1 or timeline.contains(tx, mark):
        return
    if mark.era < current.era:
        recovery.confirm_rollback(tx, Cause.MARK)
    else:
        _begin(tx, Cause.MARK, lost=mark)


def check_event(tx: Transaction, event: int) -> None:
    """Start a recovery if the ledger lacks an event that another root has announced as durable."""
    if event > tx.counter("event"):
        tx.set_counter("event", event)
        _begin(tx, Cause.MARK)


def require_nonce_check(tx: Transaction) -> None:
    """Hold back paid tasks until ``CheckNonce``, because the ledger may have gone back while nobody was connected."""
    if tx.db.rows(_NEXT_NONCE, payer=tx.settings.payer):
        recovery.hold_paid_work(tx, WAITS_FOR_NONCE)


def check_nonce(tx: Transaction, op: CheckNonce) -> None:
    state = recovery.load_state(tx)
    will_be_read = state is not None and not state.is_read
    is_unknown = any(op.nonce > next_nonce for (next_nonce,) in tx.db.rows(_NEXT_NONCE, payer=op.payer))
    if (is_unknown and not will_be_read) or (op.has_conflict and not recovery.is_holding_paid_work(tx)):
        ((after_conflicts,),) = tx.db.rows(_AFTER_CONFLICTS, payer=op.payer)
        _begin_for_nonce(tx, state, unknown_below=max(after_conflicts, op.nonce if is_unknown else 0))
    recovery.release_paid_work(tx, WAITS_FOR_NONCE, who=recovery.RECOVERY)


def _begin_for_nonce(tx: Transaction, previous: recovery.RecoveryState | None, *, unknown_below: int) -> None:
    """Start a recovery for unknown transactions, whose nonces are less than ``unknown_below``.

    Transactions that were pending during the previous recovery have the same explanation as it. They still need a whole
    recovery, because the ledger may also have replaced them with its own, and then gone back again.
    """
    was_pending = 0 < unknown_below <= tx.counter(PENDING_NONCE)
    if previous is None or previous.cause == Cause.NONCE or not was_pending:
        _begin(tx, Cause.NONCE)
        return
    _begin(tx, Cause.LATE_TRANSACTION)
    if previous.cause in (Cause.MARK, Cause.VOUCHER):  # keeps the alert that the ledger went back
        recovery.confirm_rollback(tx, Cause(previous.cause))


def check_voucher(tx: Transaction, op: CheckVoucher) -> None:
    owed_wei = sum(int(amount_wei) for (amount_wei,) in tx.db.rows(_DEBT, payer=op.payer, payee=op.payee))
    if op.cumulative_wei <= owed_wei:
        return
    state = recovery.load_state(tx)
    if state is None or _is_after_recovery(op, state):
        _begin(tx, Cause.VOUCHER)
    else:
        recovery.confirm_rollback(tx, Cause.VOUCHER)


def _is_after_recovery(op: CheckVoucher, state: recovery.RecoveryState) -> bool:
    """Return True if a voucher may be newer than the latest recovery. No voucher exceeds its collateral."""
    if state.collateral is None:
        return bool(state.is_read)  # earlier releases did not record it
    return op.cumulative_wei > int(orjson.loads(state.collateral).get(op.payee, 0))


def _begin(tx: Transaction, cause: Cause, *, lost: Mark | None = None) -> None:
    """Skip the numbers that the lost history has used, as a restore does, and start the recovery."""
    current = timeline.get_mark(tx)
    latest = lost or current
    backup_at = timeline.estimate_fork_time(tx, lost)
    previous = recovery.load_state(tx)
    tx.set_counter(ERA, max(current.era, latest.era) + 1)
    tx.set_counter("event", max(current.position, latest.position) + COUNTER_GAP)
    tx.set_counter("fence", max(max(current.fence, latest.fence) + COUNTER_GAP, int(tx.now) * MAX_FENCES_PER_S))
    tx.db.run(_END_CLAIMS)
    # The ledger may have advanced since the fork, so any IOU may be one that it lacks.
    recovery.begin(tx, cause, backup_at=backup_at, first_lost_fence=1)
    if previous is None or previous.read_to is None:
        tx.db.run(_FIND_START, backup_at=backup_at)
