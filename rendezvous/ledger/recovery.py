"""The recovery phase that follows a restore, or a ``rollback`` to an earlier state, which counts as a backup here.

A backup lacks everything that happened after it. Workers and the chain still know, so the ledger asks them before it
hands out work again:

1. Each returning worker sends a *statement* of the results that it kept and the rewards that it earned. Those tasks
   are reserved for it (``tasks.reservations``).
2. All work waits for a *grace period*, which starts when the first worker returns.
3. Paid work waits until every payment is accounted for, or the operator resumes it (``ledger.money.recovery``).
4. New work, existing keys and invites wait until the operator confirms them (``suspension``).
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum
from typing import Final, NamedTuple

from msgspec.structs import replace

from rendezvous.ledger.admin import unpark, unpark_all
from rendezvous.ledger.db.counters import RESTORED_FENCE, SUSPENDED_BEFORE
from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.base import Operation, WorkerRef
from rendezvous.ledger.models.ops import LeaseRef
from rendezvous.ledger.state.audit_log import log_action
from rendezvous.ledger.state.rules import IN_GRACE, OPERATION, PAID_WORK_WAITS, RECOVERIES, WAITS_FOR_RECOVERY
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.suspension import has_request_options, suspend_access
from rendezvous.ledger.tasks.failures import release_task
from rendezvous.ledger.tasks.report import PollState
from rendezvous.ledger.tasks.reservations import end_lapsed_reservations, reserve
from swarm.model import Actor, Status
from swarm.protocol.statements import IOU_TTL_S

#: Workers that were active this shortly before the backup are expected to return.
ACTIVE_S: Final = 3600.0
#: Workers can reserve tasks for this long after the first has returned. IOUs are honoured at any time.
RESERVING_S: Final = 86_400.0
#: The name under which the recovery appears in the audit log.
RECOVERY: Final = "recovery"

_STATE: Final = Sql("""
    SELECT backup_at, begun_at, returned_at, after_fence, before_fence, read_to, is_read, excess_wei, approved_wei,
        coalesce(cause, 'restore'), collateral
    FROM recovery
""")
_BEGIN: Final = Sql("""
    INSERT INTO recovery (n, backup_at, begun_at, after_fence, before_fence, is_read, excess_wei, approved_wei, cause)
    VALUES (1, :backup_at, :now, :after_fence, :before_fence, 0, '0', '0', :cause)
    ON CONFLICT (n) DO UPDATE SET backup_at = excluded.backup_at, begun_at = excluded.begun_at, returned_at = NULL,
        after_fence = excluded.after_fence, before_fence = excluded.before_fence, cause = excluded.cause,
        collateral = NULL
""")
_CONFIRM: Final = Sql("UPDATE recovery SET cause = :cause WHERE cause IN ('nonce', 'late_transaction')")
_LAST_ACTIVITY: Final = Sql("""
    SELECT (SELECT at FROM events ORDER BY id DESC LIMIT 1), (SELECT max(seen_at) FROM workers),
        (SELECT max(created_at) FROM api_keys)
""")
#: Tasks whose leases could still produce a result. A cancelled task keeps its lease until it would have expired.
_LEASED: Final = Sql("SELECT seq FROM tasks WHERE status = 'active' OR (status = 'cancelled' AND lease_until > :since)")
_EXPIRED_LEASES: Final = Sql("SELECT seq FROM tasks WHERE status = 'pending' AND lease_until IS NOT NULL")
_HOLDERS: Final = Sql("SELECT DISTINCT worker FROM tasks WHERE status = 'active'")
_END_LEASE: Final = Sql("UPDATE tasks SET lease_until = NULL WHERE seq = :seq")
_ANY_PAYER: Final = Sql("SELECT address FROM senders LIMIT 1")
_FIRST_HELD_FENCE: Final = Sql("SELECT min(fence) FROM held_payments")
_DROP_STATEMENTS: Final = Sql("DELETE FROM statements WHERE is_complete = 1")
_AWAIT_STATEMENTS: Final = Sql("""
    INSERT INTO statements (worker, is_complete) SELECT n, 0 FROM workers WHERE seen_at >= :since ON CONFLICT DO NOTHING
""")
_COUNT_AWAITED: Final = Sql("SELECT count(*) FROM statements WHERE is_complete = 0")
_COMPLETE_STATEMENT: Final = Sql("SELECT at FROM statements WHERE worker = :worker AND is_complete = 1")
_PUT_STATEMENT: Final = Sql("""
    INSERT INTO statements (worker, at, is_complete) VALUES (:worker, :at, :is_complete)
    ON CONFLICT (worker) DO UPDATE SET at = coalesce(statements.at, excluded.at), is_complete = excluded.is_complete
""")
_START_GRACE: Final = Sql("UPDATE recovery SET returned_at = :now WHERE returned_at IS NULL")


class Cause(StrEnum):
    """The reason for a recovery."""

    #: ``swarm-root restore``.
    RESTORE = "restore"
    #: The ledger lacks a commit that a root or a worker has seen.
    MARK = "mark"
    #: A worker holds a voucher that exceeds the ledger's debt.
    VOUCHER = "voucher"
    #: The key has signed an unknown transaction. Until other evidence arrives, another program may have done that.
    NONCE = "nonce"
    #: The unknown transaction was already pending during the previous recovery, so no other program is suspected.
    LATE_TRANSACTION = "late_transaction"


class RecoveryState(NamedTuple):
    """The row of the ``recovery`` table."""

    backup_at: float
    begun_at: float
    returned_at: float | None
    after_fence: int
    before_fence: int
    read_to: int | None
    is_read: int
    excess_wei: str
    approved_wei: str
    cause: str
    collateral: str | None


class SubmitStatement(Operation[int | None], frozen=True, kw_only=True):
    """Record one page of a worker's statement.

    Returns the fence after which its history is needed, or None if nothing more is.
    """

    worker: WorkerRef
    results: tuple[LeaseRef, ...] = ()
    ious: tuple[str, ...] = ()
    is_last: bool = False


class AdvanceRecovery(Operation[bool], frozen=True, kw_only=True):
    """Do one batch of the recovery's work that is due. Returns True if there may be more."""


def load_state(tx: Transaction) -> RecoveryState | None:
    """Return the state of the latest recovery, if there was one."""
    return next(map(RecoveryState._make, tx.db.rows(_STATE)), None)


def begin_if_restored(tx: Transaction) -> None:
    """Start a recovery if this is the first transaction after a restore."""
    if not tx.counter(RESTORED_FENCE):
        return
    backup_at = max((at for at in tx.db.rows(_LAST_ACTIVITY)[0] if at is not None), default=tx.now)
    begin(tx, Cause.RESTORE, backup_at=backup_at, first_lost_fence=tx.counter(RESTORED_FENCE))
    tx.set_counter(RESTORED_FENCE, 0)


def begin(tx: Transaction, cause: Cause, *, backup_at: float, first_lost_fence: int) -> None:
    """Start a recovery. The fence counter must already exceed every fence that the ledger has lost."""
    previous = load_state(tx)
    leased = tx.select(_LEASED, since=backup_at)
    leased += [row for row in tx.select(_EXPIRED_LEASES) if row.requirements.rules.survives_outages]
    ((first_held,),) = tx.db.rows(_FIRST_HELD_FENCE)
    first_open = min([first_lost_fence, *(row.fence for row in leased)])
    after_fence = max(0, min(first_open, first_held or first_open) - 1)
    if previous is not None and tx.now - previous.begun_at < IOU_TTL_S:  # some workers may not have returned since
        after_fence = min(after_fence, previous.after_fence)
    fences = {"after_fence": after_fence, "before_fence": tx.counter("fence") + 1}
    tx.db.run(_BEGIN, backup_at=backup_at, now=tx.now, cause=cause.value, **fences)
    tx.db.run(_DROP_STATEMENTS)
    tx.db.run(_AWAIT_STATEMENTS, since=backup_at - ACTIVE_S)
    tx.next(RECOVERIES)
    tx.set_counter(IN_GRACE, 1)
    why = "" if cause is Cause.RESTORE else f"found a {cause.replace('_', ' ')} that the ledger does not know"
    log_action(tx, who=RECOVERY, action="restored", subject="swarm", why=why)
    for row in leased:
        if row.reward_wei == "0":
            continue
        if row.status is Status.ACTIVE:  # its reward may be gone
            release_task(tx, row, Actor.LEDGER, detail="the ledger began a recovery")
        else:
            row.lease_until = None
            tx.db.run(_END_LEASE, seq=row.seq)
    if cause not in (Cause.NONCE, Cause.LATE_TRANSACTION):  # these do not show that commits were lost
        _suspend(tx)
    if _has_payer(tx):
        hold_paid_work(tx, WAITS_FOR_RECOVERY)
        tx.money.begin_recovery()
    tx.write()


def _suspend(tx: Transaction) -> None:
    """Suspend access, and end the leases through which a revoked worker could get a job's login session."""
    suspend_access(tx)
    if not tx.counter(SUSPENDED_BEFORE):
        return
    for row in tx.held(*(worker for (worker,) in tx.db.rows(_HOLDERS))):
        if has_request_options(row.requirements):
            release_task(tx, row, Actor.LEDGER, detail="access was suspended")


def confirm_rollback(tx: Transaction, cause: Cause) -> None:
    """Record that the unknown nonce that started the recovery was the root's own."""
    state = load_state(tx)
    if state is not None and state.cause == Cause.NONCE:
        _suspend(tx)
    tx.db.run(_CONFIRM, cause=cause.value)


def submit_statement(tx: Transaction, op: SubmitStatement) -> int | None:
    """Reserve the tasks whose results a worker has kept, and record the rewards that it earned."""
    state, worker = load_state(tx), tx.worker(op.worker).n
    if state is None or _has_sent_statement(tx, worker):
        return None
    tx.db.run(_START_GRACE, now=tx.now)
    # A worker sends no IOUs to a root that was started without its payment options, and repeats its statement later.
    is_complete = op.is_last and (tx.settings.payer is not None or not _has_payer(tx))
    tx.db.run(_PUT_STATEMENT, worker=worker, at=tx.now, is_complete=int(is_complete))
    tx.next(OPERATION)  # advances the mark, so that the loss of this statement is noticed
    fences = range(state.after_fence + 1, state.before_fence)
    if tx.now - (state.returned_at or tx.now) < RESERVING_S:
        results = sorted(op.results, key=lambda lease: lease.fence)
        reserve(tx, worker, {lease.task: lease.fence for lease in results if lease.fence in fences})
    if op.ious:
        tx.money.redeem_ious(worker, op.ious, fences=fences)
    return None if op.is_last else state.after_fence


def apply_grace_period(tx: Transaction, polls: Sequence[PollState]) -> Sequence[PollState]:
    """Drop the polls' requests for tasks during the grace period.

    A worker that has sent no statement can still reclaim its tasks by ID.
    """
    _update_grace_period(tx)
    if tx.counter(IN_GRACE):
        tx.db.run(_START_GRACE, now=tx.now)
        for poll in polls:
            offers = () if not poll.op.partial and _has_sent_statement(tx, poll.worker.n) else poll.op.offers
            poll.op = replace(poll.op, want=0, offers=offers)
    return polls


def _update_grace_period(tx: Transaction) -> None:
    if tx.counter(IN_GRACE) and (state := load_state(tx)) is not None and state.returned_at is not None:
        waits = tx.settings.recovery_waits
        grace_s = waits.max_grace_s if _count_awaited(tx) else waits.min_grace_s
        tx.set_counter(IN_GRACE, int(tx.now < state.returned_at + grace_s))


def _has_sent_statement(tx: Transaction, worker: int) -> bool:
    return bool(tx.db.rows(_COMPLETE_STATEMENT, worker=worker))


def advance(tx: Transaction, _op: AdvanceRecovery) -> bool:
    """End the waits that are over."""
    if not tx.counter(RECOVERIES):
        return False
    _update_grace_period(tx)
    has_more = end_lapsed_reservations(tx)
    if _has_payer(tx):
        has_more = tx.money.advance_recovery() or has_more
    return unpark(tx) or has_more


def is_holding_paid_work(tx: Transaction) -> bool:
    """Return True if a recovery holds back the tasks with rewards."""
    return bool(tx.counter(PAID_WORK_WAITS) & WAITS_FOR_RECOVERY)


def hold_paid_work(tx: Transaction, reason: int) -> None:
    tx.set_counter(PAID_WORK_WAITS, tx.counter(PAID_WORK_WAITS) | reason)


def release_paid_work(tx: Transaction, reason: int, *, who: str) -> None:
    """End one reason for holding back tasks with rewards, and offer them again if it was the last."""
    reasons = tx.counter(PAID_WORK_WAITS)
    tx.set_counter(PAID_WORK_WAITS, reasons & ~reason)
    if reasons == reason:
        unpark_all(tx, who=who)


def resume_paid_work(tx: Transaction, *, who: str, why: str) -> None:
    """End the recovery's hold on tasks with rewards."""
    log_action(tx, who=who, action="resumed", subject="paid work", why=why)
    release_paid_work(tx, WAITS_FOR_RECOVERY, who=who)


def _has_payer(tx: Transaction) -> bool:
    return bool(tx.db.rows(_ANY_PAYER))


def _count_awaited(tx: Transaction) -> int:
    return int(tx.db.rows(_COUNT_AWAITED)[0][0])
