"""The second half of a poll: granting tasks.

Workers first get the offers that they claimed, and then the best tasks that they are eligible for. ``scheduler``
selects the tasks. This module issues the fence and the lease, and records the event.
"""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Final

import attrs

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.ops import Assign, Assigned, Granted, TakeTurn, TurnResult
from rendezvous.ledger.models.rows import TaskRow, task_body
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.assignee import is_live, not_found
from rendezvous.ledger.tasks.cookies import attach_secrets
from rendezvous.ledger.tasks.failures import expire
from rendezvous.ledger.tasks.report import TurnWork, renew_lease
from rendezvous.ledger.tasks.scheduler import HELD_COUNTS, ReadyTasks
from rendezvous.policy.pauses import check_paused
from swarm.model import Actor, Move, Refusal, RefusalCode, Status, TaskId, Via
from swarm.wire import TaskBody

__all__ = ["answer", "assign", "grant"]

_VIA: Final = {via.value: via for via in Via}

BODIES: Final = Sql("SELECT seq, body FROM json_each(:seqs) AS j JOIN task_bodies ON task_bodies.seq = j.value")


@attrs.frozen
class _Pick:
    poll: TurnWork
    seq: int
    via: Via


def grant(tx: Transaction, turns: Sequence[TurnWork]) -> None:
    """Grant tasks to a batch of polls in order, and resend grants that were lost in transit."""
    for turn in turns:
        if turn.again:  # except those that a quarantine withdrew in this batch
            _resend_grants(tx, turn, [row for row in turn.again if is_live(row, now=tx.now)])
    eligible = [turn for turn in turns if not turn.outdated and not _is_revoked(tx, turn)]
    paused = check_paused(tx.book.rules.pauses)
    if paused is not None:  # also sent to workers that request nothing because they know about the pause
        for turn in eligible:
            turn.paused = paused.message
            turn.refused.update((task, paused) for task in turn.op.offers)
        return
    claimants = [turn for turn in eligible if turn.op.want or turn.op.offers]
    if not claimants:
        return
    reserved = {task for turn in claimants if turn.op.want for task in turn.op.reserved}
    wanted = sum(turn.op.want + len(turn.op.offers) for turn in claimants)
    ready = ReadyTasks(tx, claimants, wanted=wanted + len(reserved))
    tasks = tx.tasks_by_id([*reserved, *(task for turn in claimants for task in turn.op.offers)])
    # Claimed offers go first, so that a worker that would accept any task cannot take one offered to another worker.
    offered = [_claim_offers(tx, ready, turn, tasks, _free_capacity(turn)) for turn in claimants]
    picks = [_Pick(turn, seq, Via.OFFER) for turn, seqs in zip(claimants, offered, strict=True) for seq in seqs]
    ready.taken.update(row.seq for task in reserved if (row := tasks.get(task)) is not None)
    for turn, seqs in zip(claimants, offered, strict=True):
        for _ in range(min(_free_capacity(turn) - len(seqs), turn.op.want)):
            best = ready.best(turn)
            if best is None:
                turn.retry_after_s = ready.retry_after_s
                break
            picks.append(_Pick(turn, best, Via.WANT))
    _issue_leases(tx, picks)


def _free_capacity(turn: TurnWork) -> int:
    requested = len(turn.op.offers) + turn.op.want
    return (requested if turn.op.room is None else min(requested, turn.op.room)) - len(turn.granted)


def _is_revoked(tx: Transaction, turn: TurnWork) -> bool:
    """Reject a poll's claims if the worker was revoked after the API server authenticated it."""
    refusal = tx.book.refuse_revoked(turn.worker.ref.address)
    if refusal is not None:
        turn.refused.update((task, refusal) for task in turn.op.offers)
    return refusal is not None


def _resend_grants(tx: Transaction, turn: TurnWork, rows: Sequence[TaskRow]) -> None:
    bodies = _load_bodies(tx, rows)
    turn.granted += [(row, bodies[row.seq], renew_lease(tx, row), True) for row in rows]


def _load_bodies(tx: Transaction, rows: Sequence[TaskRow]) -> dict[int, str]:
    return dict(map(tuple, tx.db.rows(BODIES, seqs=[row.seq for row in rows]))) if rows else {}


def _claim_offers(
    tx: Transaction, ready: ReadyTasks, turn: TurnWork, tasks: Mapping[TaskId, TaskRow], free: int
) -> list[int]:
    """Return the numbers of the claimed offers that the worker gets."""
    claimed: list[int] = []
    for task in dict.fromkeys(turn.op.offers):
        row = tasks.get(task)
        refusal = _check_offer(ready, turn, row, task)
        if refusal is None and row is not None and len(claimed) < free:
            ready.take(turn, row.seq, tx.hosts.host(row.host), row.demand)
            claimed.append(row.seq)
        elif refusal is not None and turn.op.explain:
            if row is not None and row.worker == turn.worker.n and is_live(row, now=tx.now):
                _resend_grants(tx, turn, [row])  # the worker claims a task that it holds, so the response was lost
            else:
                turn.refused[task] = refusal
    return claimed


def _check_offer(ready: ReadyTasks, turn: TurnWork, row: TaskRow | None, task: TaskId) -> Refusal | None:
    if row is None:
        return not_found(task)
    if row.status in (Status.ACTIVE, Status.COMPLETED) or row.seq in ready.taken:
        return Refusal(
            RefusalCode.INVALID_ASSIGNEE,
            "invalid assignee: another worker has this task",
            details={"reason": "not_assignee", "status": row.status.value},
        )
    if row.status is not Status.PENDING:
        return Refusal(
            RefusalCode.WRONG_STATUS,
            f"cannot claim a task that is {row.status.value}",
            details={"status": row.status.value},
        )
    return ready.refusal(turn, row)


def _issue_leases(tx: Transaction, picks: Sequence[_Pick]) -> None:
    """Give each picked task a fence and a lease, and debit its host's token bucket."""
    tx.hosts.pay()
    if not picks:
        return
    seqs = [pick.seq for pick in picks]
    fetch_bodies = tx.db.ask(BODIES, seqs=seqs)
    rows = tx.tasks(seqs)
    bodies = dict(map(tuple, fetch_bodies()))
    fence = tx.next("fence", by=len(picks))
    for pick, row in zip(picks, rows, strict=True):
        if row.expires_at <= tx.now:  # not yet caught by the sweep
            expire(tx, row)
            continue
        turn, worker = pick.poll, pick.poll.worker
        row.worker, row.address, row.instance = worker.n, worker.ref.address, worker.ref.instance
        row.boot, row.via, row.fence = turn.op.boot, pick.via.value, fence
        row.granted_at = tx.now
        row.lease_until = min(tx.now + tx.lease_s(row.demand.kind), row.expires_at)
        fence += 1
        tx.move(row, Move.GRANT, Status.ACTIVE, Actor.WORKER)
        turn.granted.append((row, bodies[row.seq], row.lease_until - tx.now, False))


def answer(tx: Transaction, turn: TurnWork) -> TurnResult:
    """Build the result of a poll, after its whole transaction has been written."""
    return TurnResult(
        ended=tuple(turn.ended),
        granted=_build_grants(tx, turn),
        renewed=tuple(turn.renewed),
        lost=tuple(turn.lost),
        cancelled=tuple(turn.cancelled),
        refused=turn.refused,
        paused=turn.paused,
        earned=turn.earned,
        retry_after_s=turn.retry_after_s,
        outdated=turn.outdated,
    )


def _build_grants(tx: Transaction, turn: TurnWork) -> tuple[Granted, ...]:
    return tuple(
        Granted(
            task=_build_task_body(tx, row, body),
            host=row.host_name,
            fence=row.fence,
            lease_s=lease_s,
            via=_VIA[row.via or Via.WANT.value],
            again=again,
        )
        for row, body, lease_s, again in turn.granted
    )


def _build_task_body(tx: Transaction, row: TaskRow, body: str) -> TaskBody:
    # A task with a reward needs the worker's signature for its receipt.
    task = task_body(row, body, signed=tx.settings.signs_all or row.reward_wei != "0")
    return attach_secrets(tx, row, task)


def assign(tx: Transaction, op: Assign) -> tuple[Assigned, ...]:
    """Push ready tasks to workers, each task to the worker with the lowest load relative to its slots.

    Held tasks are counted in the ledger, because the API server's numbers may be out of date.
    """
    if tx.book.rules.pauses.swarm is not None:
        return ()
    tx.write()
    turns = [
        TurnWork(TakeTurn(worker=target.worker, boot=target.boot, facts=target.facts, partial=True), worker)
        for target, worker in zip(op.workers, tx.workers([target.worker for target in op.workers]), strict=True)
    ]
    held = Counter(dict(map(tuple, tx.db.rows(HELD_COUNTS, workers=[turn.worker.n for turn in turns]))))
    free_slots = [
        min(target.free, target.slots - held[turn.worker.n])
        if turn.worker.boots[:1] == [target.boot] and not _is_revoked(tx, turn)
        else 0
        for target, turn in zip(op.workers, turns, strict=True)
    ]
    wanted = sum(free for free in free_slots if free > 0)
    if not wanted:
        return ()
    ready = ReadyTasks(tx, turns, wanted=wanted)
    picks: list[_Pick] = []
    by_load = [
        (held[turn.worker.n] / op.workers[index].slots, index)
        for index, turn in enumerate(turns)
        if free_slots[index] > 0
    ]
    heapq.heapify(by_load)
    while by_load:
        load, index = heapq.heappop(by_load)
        best = ready.best(turns[index])
        if best is None:
            continue
        picks.append(_Pick(turns[index], best, Via.ASSIGN))
        free_slots[index] -= 1
        if free_slots[index] > 0:
            heapq.heappush(by_load, (load + 1 / op.workers[index].slots, index))
    _issue_leases(tx, picks)
    return tuple(Assigned(worker=turn.op.worker, granted=_build_grants(tx, turn)) for turn in turns if turn.granted)
