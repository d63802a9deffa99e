"""A worker's turn, first half: what it ended, what it holds, what it lost. The second half is ``claim.py``.

All turns of a group go through here one after another, on tasks that were read at once; then what they moved is written
at once.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Sequence
from typing import Any, Final

import msgspec
import orjson

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.ops import (
    DoneItem,
    Ended,
    FailedItem,
    LeaseRef,
    RenewedLease,
    SignedCompletion,
    TakeTurn,
)
from rendezvous.ledger.models.rows import TaskRow, WorkerRow
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.assignee import (
    check_lease,
    is_live,
    not_found,
    repeated_failure,
    repeated_release,
    repeated_result,
)
from rendezvous.ledger.tasks.failures import fail, give_back, hand_over, lose_by_restart
from rendezvous.ledger.tasks.quarantine import Report, clear_strikes, note_accepted, take_report
from rendezvous.ledger.tasks.slow_hosts import look_at_leases, note_end
from rendezvous.ledger.tasks.spot_checks import credit, keep_first, note_right, refute
from rendezvous.policy.slow_hosts import SLOW_S
from swarm.model import DUPLICATE, GONE, OUT_OF_SCOPE, Actor, Move, Reason, Refusal, RefusalCode, Status, TaskId

__all__ = ["TurnWork", "renew_lease", "settle"]

#: How many boots of a worker are remembered: a late turn of an earlier one must not take the present one's leases.
BOOTS_KEPT: Final = 8

#: What tells whether a lease is as its worker says, for a quarter of what its whole row costs.
LEASES: Final = Sql("""
    SELECT tasks.worker, tasks.seq, tasks.id, tasks.fence, tasks.boot, tasks.lease_until, tasks.granted_at
    FROM json_each(:workers) AS j JOIN tasks ON tasks.worker = j.value AND tasks.status = 'active'
""")
UPDATE_BOOTS: Final = Sql("UPDATE workers SET boots = :boots WHERE n = :n")
UPDATE_PREFIX: Final = Sql("UPDATE workers SET prefix = :prefix WHERE n = :n")
INSERT_MANIFEST: Final = Sql("INSERT INTO manifests (cid, body) VALUES (:cid, :body) ON CONFLICT DO NOTHING")
PUT_RECEIPT: Final = Sql("""
    INSERT INTO receipts (task, generation, fence, worker, payout, result, reward_wei, signature, accepted_at)
    VALUES (:task, :generation, :fence, :worker, :payout, :result, :reward_wei, :signature, :accepted_at)
    ON CONFLICT (task, generation) DO UPDATE SET fence = excluded.fence, worker = excluded.worker,
        payout = excluded.payout, result = excluded.result, reward_wei = excluded.reward_wei,
        signature = excluded.signature, accepted_at = excluded.accepted_at, acceptance = NULL
""")


class TurnWork(msgspec.Struct, eq=False):
    """One turn on its way through a group.

    Args:
        op: what the worker said.
        worker: who it is.
        outdated: it comes from an earlier boot than the worker's latest: it may end what it holds, and gets nothing.
        leases: what the worker held before this turn; read for whole turns only, and without ``kept``.
        kept: tasks that it holds just as it says, and has nothing to ask about.
        again: live leases whose grant was lost on its way.
        earned: whether it brought something that is paid for by a voucher.
        manifests: those of its results that came with them, as rows.
        granted: what it gets: the task and its body, how long the lease runs (seconds), and whether it is sent again.
    """

    op: TakeTurn
    worker: WorkerRow
    outdated: bool = False
    leases: Sequence[TaskRow] = ()
    kept: frozenset[TaskId] = frozenset()
    again: Sequence[TaskRow] = ()
    ended: list[Ended] = []
    manifests: list[dict[str, Any]] = []
    renewed: list[RenewedLease] = []
    lost: list[int] = []
    cancelled: list[TaskId] = []
    granted: list[tuple[TaskRow, str, float, bool]] = []
    refused: dict[TaskId, Refusal] = {}
    earned: bool = False
    paused: str | None = None
    retry_after_s: float | None = None


def settle(tx: Transaction, ops: Sequence[TakeTurn]) -> list[TurnWork]:
    """Do all of these turns but their grants."""
    asked = tx.ask_tasks(task for op in ops for task in _named(op))
    turns = [TurnWork(op, worker) for op, worker in zip(ops, tx.workers([op.worker for op in ops]), strict=True)]
    tasks = asked()
    for turn in turns:
        _note_worker(tx, turn)
    _read_leases(tx, [turn for turn in turns if not turn.op.partial and not turn.outdated], tasks)
    tasks |= {row.id: row for turn in turns for row in turn.leases}
    tasks |= tx.tasks_by_id(
        ref.task for turn in turns for ref in turn.op.held if ref.task not in turn.kept and ref.task not in tasks
    )
    reports: list[Report] = []
    for turn in turns:
        reports += _settle_one(tx, turn, tasks)
    tx.db.write(INSERT_MANIFEST, [manifest for turn in turns for manifest in turn.manifests])
    tx.write()
    for report in reports:  # once all that the group ended has ended
        take_report(tx, report)
    return turns


def _named(op: TakeTurn) -> Iterator[TaskId]:
    """The tasks that a turn is about; of those that it merely holds it may be enough to know the lease."""
    for items in (op.done, op.failed, op.released, op.renew):
        if items:
            yield from [item.task for item in items]
    yield from op.offers


def _note_worker(tx: Transaction, turn: TurnWork) -> None:
    """Note who is there; a boot that wasn't seen yet is the worker's present one from now on."""
    op, worker = turn.op, turn.worker
    if op.facts.kinds:  # a single call says nothing of itself
        tx.fleet.note_turn(op.worker, op.facts, now=tx.now)
    if op.facts.prefix is not None and op.facts.prefix != worker.prefix:
        worker.prefix = op.facts.prefix
        tx.db.write(UPDATE_PREFIX, [{"prefix": worker.prefix, "n": worker.n}])
    if op.boot in worker.boots:
        turn.outdated = op.boot != worker.boots[0]
    elif not op.partial:
        worker.boots = [op.boot, *worker.boots][:BOOTS_KEPT]
        tx.db.write(UPDATE_BOOTS, [{"boots": orjson.dumps(worker.boots).decode(), "n": worker.n}])


def _read_leases(tx: Transaction, turns: Sequence[TurnWork], tasks: Container[TaskId]) -> None:
    """Read what workers hold: whole, but for what is just as they say and isn't among the ``tasks`` that they name."""
    if not turns:
        return
    held: dict[int, list[Any]] = {}
    for worker, *lease in tx.db.rows(LEASES, workers=list({turn.worker.n for turn in turns})):
        held.setdefault(worker, []).append(lease)
    for turn in turns:
        op, leases = turn.op, held.get(turn.worker.n, ())
        if op.held:
            said, since = set(op.held), tx.now - SLOW_S
            turn.kept = frozenset(
                task
                for _, task, fence, boot, until, granted_at in leases
                if boot == op.boot and (until or 0.0) > tx.now and (granted_at or 0.0) >= since
                if task not in tasks and LeaseRef(task, fence) in said
            )
        turn.leases = tx.tasks([lease[0] for lease in leases if lease[1] not in turn.kept])
        look_at_leases(tx, turn.worker.ref, turn.leases)


def _settle_one(tx: Transaction, turn: TurnWork, tasks: dict[TaskId, TaskRow]) -> Iterator[Report]:
    op, worker = turn.op, turn.worker
    for done in op.done:
        outcome = _done(tx, turn, tasks.get(done.task), done)
        turn.ended.append(Ended(task=done.task, fence=done.fence, outcome=outcome))
    for failed in op.failed:
        row = tasks.get(failed.task)
        is_retry = row is not None and row.reason == Reason.BLOCKED
        outcome, is_news = _failed(tx, turn, row, failed)
        turn.ended.append(Ended(task=failed.task, fence=failed.fence, outcome=outcome))
        if row is not None and is_news and (failed.reason == Reason.BLOCKED or failed.retry_after_s is not None):
            why = f"{failed.reason}: {failed.detail}" if failed.detail else failed.reason
            yield Report(row=row, worker=worker, why=why, retry_after_s=failed.retry_after_s, is_retry=is_retry)
    for released in op.released:
        outcome = _released(tx, worker, tasks.get(released.task), released)
        turn.ended.append(Ended(task=released.task, fence=released.fence, outcome=outcome))
    for row in turn.leases:
        if row.status is Status.ACTIVE and row.boot != op.boot and LeaseRef(row.id, row.fence) not in op.held:
            lose_by_restart(tx, row)
    renewing = set(op.renew)
    for ref in dict.fromkeys((*op.held, *op.renew)):
        if ref.task not in turn.kept:
            _hold(tx, tasks.get(ref.task), turn, ref, renew=ref in renewing)
    if turn.leases:
        spoken_of = {ref.task for items in (op.done, op.failed, op.released, op.held, op.renew) for ref in items}
        turn.again = [row for row in turn.leases if row.id not in spoken_of and is_live(row, now=tx.now)]


def _done(tx: Transaction, turn: TurnWork, row: TaskRow | None, item: DoneItem) -> Status | Refusal:
    worker = turn.worker
    if row is None:
        return not_found(item.task)
    stored = repeated_result(row, worker.n, item)
    if stored is not None:
        return stored
    refusal = check_lease(row, worker.n, item.fence, now=tx.now)
    if refusal is not None and not _crossed_its_cancelling(tx, row, worker.n, item.fence):
        return refusal
    if not item.verified:  # granted only since the door looked: an honest worker can't know of it yet
        return Refusal(RefusalCode.RESULT_UNREADABLE, "the result wasn't looked at yet; report it again")
    if item.signed is not None and item.signed.generation != row.funding_generation:
        return Refusal(
            RefusalCode.SIGNATURE_INVALID,
            f"the completion is signed for generation {item.signed.generation}, the task's is "
            f"{row.funding_generation}: sign what the grant says",
        )
    if item.refuted is not None:
        return refute(tx, worker, row, item.refuted, may_be_misread=item.may_be_misread)
    if item.waits is not None and row.status is Status.ACTIVE:
        _keep_manifest(turn, item)
        turn.earned = turn.earned or row.on_channels  # by the time of a later turn
        return keep_first(tx, worker, row, item)
    _sample(tx, row, turn, done=True)
    first = note_right(tx, worker, row, item) if item.is_right else None
    if first is None:
        _complete(tx, turn, row, worker, item)
        return Status.COMPLETED
    credit(tx, row, first.worker)
    _complete(tx, turn, row, first.worker, msgspec.structs.replace(first.item, same_as=item.same_as))
    return Status.PENDING  # not by this result


def _complete(tx: Transaction, turn: TurnWork, row: TaskRow, worker: WorkerRow, item: DoneItem) -> None:
    """Complete a task by a result of its worker's."""
    if item.signed is not None:
        _keep_receipt(tx, row, worker, item, item.signed)
    row.attempts += 1
    row.is_unpaid = not item.has_news or (item.accepted and row.on_channels)
    row.result = item.cid
    row.result_bytes = item.size_bytes
    row.detail = row.lease_until = None
    row.reason = DUPLICATE if item.same_as is not None else GONE if item.is_gone else None
    if item.same_as == row.id:
        row.reason, row.detail = OUT_OF_SCOPE, "it redirects to a URL that --scope or --exclude rejects"
    elif item.same_as is not None:
        row.detail = f"task {item.same_as} has the same page"
    row.accepted = tx.now  # whoever looks at results did so before
    _keep_manifest(turn, item)
    tx.move(row, Move.COMPLETE, Status.COMPLETED, Actor.ASSIGNEE)
    turn.earned = turn.earned or (row.on_channels and row.reward_wei != "0" and not row.is_unpaid)
    note_accepted(tx, worker)
    clear_strikes(tx, worker, row)
    if row.demand.has_context:
        tx.book.note_profile(row.demand, accepted=True)


def _keep_manifest(turn: TurnWork, item: DoneItem) -> None:
    if item.manifest is not None:
        turn.manifests.append({"cid": item.cid, "body": item.manifest})


def _crossed_its_cancelling(tx: Transaction, row: TaskRow, worker: int, fence: int) -> bool:
    """Whether a result counts though its task was cancelled: its lease would still run, and it is paid for."""
    return (
        row.status is Status.CANCELLED
        and (row.worker, row.fence) == (worker, fence)
        and row.lease_until is not None
        and row.lease_until > tx.now
        and row.reward_wei != "0"
        and tx.money.may_still_complete(row)
    )


def _keep_receipt(tx: Transaction, row: TaskRow, worker: WorkerRow, item: DoneItem, signed: SignedCompletion) -> None:
    receipt = {
        "task": row.id,
        "generation": row.funding_generation,
        "fence": item.fence,
        "worker": worker.ref.address,
        "payout": signed.payout,
        "result": item.cid,
        "reward_wei": row.reward_wei,
        "signature": signed.signature,
        "accepted_at": tx.now,
    }
    tx.db.write(PUT_RECEIPT, [receipt])


def _failed(tx: Transaction, turn: TurnWork, row: TaskRow | None, item: FailedItem) -> tuple[Status | Refusal, bool]:
    """What a failure is answered, and whether it ended something."""
    worker = turn.worker
    if row is None:
        return not_found(item.task), False
    known = repeated_failure(row, worker.n, item) or check_lease(row, worker.n, item.fence, now=tx.now)
    if known is not None:
        return known, False
    detail = item.detail
    if item.reason == Reason.ADDRESS_REFUSED:
        detail = f"{detail} (worker {worker.ref.address})"
        if hand_over(tx, row, worker.n, detail=detail):
            return row.status, False
    _sample(tx, row, turn, done=False)
    is_rate_limit = item.retry_after_s is not None
    fail(
        tx,
        row,
        Actor.ASSIGNEE,
        reason=item.reason,
        detail=detail,
        said_retryable=item.retryable,
        is_rate_limit=is_rate_limit,
    )
    if row.demand.has_context and item.reason == Reason.BLOCKED and not is_rate_limit:
        tx.book.note_profile(row.demand, accepted=False)
    return row.status, True


def _released(tx: Transaction, worker: WorkerRow, row: TaskRow | None, ref: LeaseRef) -> Status | Refusal:
    if row is None:
        return not_found(ref.task)
    known = repeated_release(row, worker.n, ref.fence) or check_lease(row, worker.n, ref.fence, now=tx.now)
    if known is not None:
        return known
    give_back(tx, row, Actor.ASSIGNEE)
    return row.status


def _hold(tx: Transaction, row: TaskRow | None, turn: TurnWork, ref: LeaseRef, *, renew: bool) -> None:
    """What becomes of a lease that the worker says it holds."""
    mine = row is not None and row.worker == turn.worker.n and row.fence == ref.fence
    if row is None or not mine or row.status is not Status.ACTIVE:
        if row is not None and mine and row.status is Status.CANCELLED:
            turn.cancelled.append(row.id)
        elif row is None or not mine or row.status is not Status.COMPLETED:
            turn.lost.append(ref.fence)
        return
    if not is_live(row, now=tx.now):
        turn.lost.append(ref.fence)
    elif renew:
        turn.renewed.append(RenewedLease(task=row.id, fence=row.fence, lease_s=renew_lease(tx, row)))


def renew_lease(tx: Transaction, row: TaskRow) -> float:
    """Let a live lease run for another while; after ``max_run_s`` what is left of it is all there is.

    Returns:
        How long it runs from now, seconds.
    """
    until, granted_at = row.lease_until or tx.now, row.granted_at or tx.now
    if tx.now - granted_at < row.max_run_s:
        until = max(until, min(tx.now + tx.lease_s(row.demand.kind), row.expires_at))
        row.lease_until = until
        tx.move(row, Move.RENEW, Status.ACTIVE, Actor.ASSIGNEE)
    return until - tx.now


def _sample(tx: Transaction, row: TaskRow, turn: TurnWork, *, done: bool) -> None:
    """Note how long an execution took, and how the versions that ran it fared."""
    kind = row.demand.kind
    if row.granted_at is not None:
        tx.sample(kind, tx.now - row.granted_at)
        note_end(tx, row, tx.now - row.granted_at)
    if turn.op.facts.versions:
        tx.outcomes.append((kind, turn.op.facts.versions, done))
