"""Who gets which task? A worker's turn, second half: offers first, then the best of what it may have.

What is ready, and whether a worker may have it, says ``ready``; here it is given: fence, lease and history.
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
    turn: TurnWork
    seq: int
    via: Via


# ── turns ─────────────────────────────────────────────────────────────────────────────────────────────────────────


def grant(tx: Transaction, turns: Sequence[TurnWork]) -> None:
    """Give the turns of one group their tasks, in their order; send lost grants again."""
    for turn in turns:
        if turn.again:  # but for what a quarantine took back in this very group
            _grant_again(tx, turn, [row for row in turn.again if is_live(row, now=tx.now)])
    present = [turn for turn in turns if not turn.outdated and not _is_revoked(tx, turn)]
    paused = check_paused(tx.book.rules.pauses)
    if paused is not None:  # told to those too that ask for nothing since they know of it
        for turn in present:
            turn.paused = paused.message
            turn.refused.update((task, paused) for task in turn.op.offers)
        return
    asking = [turn for turn in present if turn.op.want or turn.op.offers]
    if not asking:
        return
    reserved = {task for turn in asking if turn.op.want for task in turn.op.reserved}
    wanted = sum(turn.op.want + len(turn.op.offers) for turn in asking)
    ready = ReadyTasks(tx, asking, wanted=wanted + len(reserved))
    named = tx.tasks_by_id([*reserved, *(task for turn in asking for task in turn.op.offers)])
    # All offers first: each worker was told of others, and may not find them taken by who merely wants some.
    offered = [_offered(tx, ready, turn, named, _free(turn)) for turn in asking]
    picks = [_Pick(turn, seq, Via.OFFER) for turn, seqs in zip(asking, offered, strict=True) for seq in seqs]
    ready.taken.update(row.seq for task in reserved if (row := named.get(task)) is not None)
    for turn, seqs in zip(asking, offered, strict=True):
        for _ in range(min(_free(turn) - len(seqs), turn.op.want)):
            best = ready.best(turn)
            if best is None:
                turn.retry_after_s = ready.retry_after_s
                break
            picks.append(_Pick(turn, best, Via.WANT))
    _assign(tx, picks)


def _free(turn: TurnWork) -> int:
    """How many more tasks a turn has room for."""
    asked = len(turn.op.offers) + turn.op.want
    return (asked if turn.op.room is None else min(asked, turn.op.room)) - len(turn.granted)


def _is_revoked(tx: Transaction, turn: TurnWork) -> bool:
    """Whether the worker was revoked since the door let its turn in."""
    refusal = tx.book.refuse_revoked(turn.worker.ref.address)
    if refusal is not None:
        turn.refused.update((task, refusal) for task in turn.op.offers)
    return refusal is not None


def _grant_again(tx: Transaction, turn: TurnWork, rows: Sequence[TaskRow]) -> None:
    bodies = _bodies(tx, rows)
    turn.granted += [(row, bodies[row.seq], renew_lease(tx, row), True) for row in rows]


def _bodies(tx: Transaction, rows: Sequence[TaskRow]) -> dict[int, str]:
    return dict(map(tuple, tx.db.rows(BODIES, seqs=[row.seq for row in rows]))) if rows else {}


def _offered(
    tx: Transaction, ready: ReadyTasks, turn: TurnWork, named: Mapping[TaskId, TaskRow], free: int
) -> list[int]:
    """Those of the offers that the worker asks for which it gets."""
    mine: list[int] = []
    for task in dict.fromkeys(turn.op.offers):
        row = named.get(task)
        refusal = _refuse_offer(ready, turn, row, task)
        if refusal is None and row is not None and len(mine) < free:
            ready.take(turn, row.seq, tx.hosts.host(row.host), row.demand)
            mine.append(row.seq)
        elif refusal is not None and turn.op.explain:
            if row is not None and row.worker == turn.worker.n and is_live(row, now=tx.now):
                _grant_again(tx, turn, [row])  # asked again for what it holds: its answer was lost
            else:
                turn.refused[task] = refusal
    return mine


def _refuse_offer(ready: ReadyTasks, turn: TurnWork, row: TaskRow | None, task: TaskId) -> Refusal | None:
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
            f"the task can't be claimed: it is {row.status.value}",
            details={"status": row.status.value},
        )
    return ready.refusal(turn, row)


def _assign(tx: Transaction, picks: Sequence[_Pick]) -> None:
    """Give the picked tasks: fence, lease, history; and debit their hosts."""
    tx.hosts.pay()
    if not picks:
        return
    seqs = [pick.seq for pick in picks]
    asked = tx.db.ask(BODIES, seqs=seqs)
    rows = tx.tasks(seqs)
    bodies = dict(map(tuple, asked()))
    fence = tx.next("fence", by=len(picks))
    for pick, row in zip(picks, rows, strict=True):
        if row.expires_at <= tx.now:  # the clock hasn't come to it yet
            expire(tx, row)
            continue
        turn, worker = pick.turn, pick.turn.worker
        row.worker, row.address, row.instance = worker.n, worker.ref.address, worker.ref.instance
        row.boot, row.via, row.fence = turn.op.boot, pick.via.value, fence
        row.granted_at = tx.now
        row.lease_until = min(tx.now + tx.lease_s(row.demand.kind), row.expires_at)
        fence += 1
        tx.move(row, Move.GRANT, Status.ACTIVE, Actor.WORKER)
        turn.granted.append((row, bodies[row.seq], row.lease_until - tx.now, False))


def answer(tx: Transaction, turn: TurnWork) -> TurnResult:
    """The answer to a turn, once all of its transaction is written."""
    return TurnResult(
        ended=tuple(turn.ended),
        granted=_granted(tx, turn),
        renewed=tuple(turn.renewed),
        lost=tuple(turn.lost),
        cancelled=tuple(turn.cancelled),
        refused=turn.refused,
        paused=turn.paused,
        earned=turn.earned,
        retry_after_s=turn.retry_after_s,
        outdated=turn.outdated,
    )


def _granted(tx: Transaction, turn: TurnWork) -> tuple[Granted, ...]:
    return tuple(
        Granted(
            task=_body_of(tx, row, body),
            host=row.host_name,
            fence=row.fence,
            lease_s=lease_s,
            via=_VIA[row.via or Via.WANT.value],
            again=again,
        )
        for row, body, lease_s, again in turn.granted
    )


def _body_of(tx: Transaction, row: TaskRow, body: str) -> TaskBody:
    # a completion of a task with a reward needs its worker's signature, for the receipt
    task = task_body(row, body, signed=tx.settings.signs_all or row.reward_wei != "0")
    return attach_secrets(tx, row, task)


def assign(tx: Transaction, op: Assign) -> tuple[Assigned, ...]:
    """Give ready tasks to workers that didn't ask, one by one to whoever has least to do for its size.

    How much a worker holds is counted here: what the door knows of it may be older than what was granted since.
    """
    if tx.book.rules.pauses.swarm is not None:
        return ()
    tx.write()
    turns = [
        TurnWork(TakeTurn(worker=one.worker, boot=one.boot, facts=one.facts, partial=True), worker)
        for one, worker in zip(op.workers, tx.workers([one.worker for one in op.workers]), strict=True)
    ]
    held = Counter(dict(map(tuple, tx.db.rows(HELD_COUNTS, workers=[turn.worker.n for turn in turns]))))
    free_slots = [
        min(one.free, one.slots - held[turn.worker.n])
        if turn.worker.boots[:1] == [one.boot] and not _is_revoked(tx, turn)
        else 0
        for one, turn in zip(op.workers, turns, strict=True)
    ]
    wanted = sum(free for free in free_slots if free > 0)
    if not wanted:
        return ()
    ready = ReadyTasks(tx, turns, wanted=wanted)
    picks: list[_Pick] = []
    loaded = [
        (held[turn.worker.n] / op.workers[index].slots, index)
        for index, turn in enumerate(turns)
        if free_slots[index] > 0
    ]
    heapq.heapify(loaded)
    while loaded:
        load, index = heapq.heappop(loaded)
        best = ready.best(turns[index])
        if best is None:
            continue
        picks.append(_Pick(turns[index], best, Via.ASSIGN))
        free_slots[index] -= 1
        if free_slots[index] > 0:
            heapq.heappush(loaded, (load + 1 / op.workers[index].slots, index))
    _assign(tx, picks)
    return tuple(Assigned(worker=turn.op.worker, granted=_granted(tx, turn)) for turn in turns if turn.granted)
