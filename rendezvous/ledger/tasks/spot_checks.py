"""The effects of spot checks on tasks and workers.

A result that fails its check is rejected, and another worker retries the task. A result that is selected for refetching
is held back, and completes the task once a second worker has seen the same page.

``rendezvous.api.dispatch.spot_checks`` performs the checks, and ``rendezvous.policy.spot_checks`` has the rules.
"""

from __future__ import annotations

from typing import Final

import attrs
import msgspec
import orjson

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.ops import DoneItem
from rendezvous.ledger.models.rows import TaskRow, WorkerRow
from rendezvous.ledger.state.audit_log import note
from rendezvous.ledger.state.shared_rate_limit import EVERYWHERE
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.failures import give_back
from rendezvous.ledger.tasks.quarantine import POLICY, note_lost
from rendezvous.policy.quarantine import CLEAN, quarantined
from rendezvous.policy.retry import PASSED_OVER_S
from rendezvous.policy.spot_checks import (
    BARRED_S,
    WINDOW_S,
    is_barred,
    is_suspect,
    right_after_alone,
    right_after_refuted,
)
from swarm.model import Actor, Move, Reason, Refusal, RefusalCode, Status

__all__ = ["First", "credit", "keep_first", "note_right", "refute"]

FOUND_RIGHT: Final = Sql("SELECT coalesce(found_right, 0) FROM workers WHERE n = :n")
SET_RIGHT: Final = Sql("UPDATE workers SET found_right = :right WHERE n = :n")
ONE_MORE_RIGHT: Final = Sql("UPDATE workers SET found_right = coalesce(found_right, 0) + 1 WHERE n = :n")
INSERT_FIRST: Final = Sql("""
    INSERT INTO first_results (seq, fence, worker, view, at, result) VALUES (:seq, :fence, :worker, :view, :at, :result)
""")
CREDIT: Final = Sql("UPDATE tasks SET worker = :worker WHERE seq = :seq")
FIRSTS: Final = Sql("""
    SELECT fence, worker, result, coalesce(found_right, 0) AS found_right
    FROM first_results JOIN workers ON workers.n = first_results.worker WHERE seq = :seq ORDER BY fence
""")
INSERT_REFUTATION: Final = Sql("""
    INSERT INTO refutations (worker, seq, fence, at, why) VALUES (:worker, :seq, :fence, :at, :why)
    ON CONFLICT DO NOTHING
""")
FORGET_FIRST: Final = Sql("DELETE FROM first_results WHERE seq = :seq")
REFUTED: Final = Sql("SELECT count(*) FROM refutations WHERE worker = :worker AND at > :since")


@attrs.frozen
class First:
    """A result that was held back for confirmation, and the worker that produced it."""

    worker: WorkerRow
    item: DoneItem


def note_right(tx: Transaction, worker: WorkerRow, row: TaskRow, item: DoneItem) -> First | None:
    """Record a passed spot check, and update the streaks of the workers that fetched the page earlier.

    Returns:
        The earlier result that this one confirms and that should complete the task, if any.
    """
    first, passed = None, [worker.n]
    for fence, number, result, streak in tx.db.rows(FIRSTS, seq=row.seq) if item.agreed else ():
        if fence in item.alone:
            _set_streak(tx, number, right_after_alone(streak))
        elif fence in item.agreed:
            passed.append(number)
            if first is None and not is_suspect(streak):
                first = _load_held_result(tx, row, number, result)
    tx.db.write(ONE_MORE_RIGHT, [{"n": number} for number in passed])
    tx.db.write(FORGET_FIRST, [{"seq": row.seq}])
    return first


def _set_streak(tx: Transaction, worker: int, streak: int) -> None:
    tx.db.write(SET_RIGHT, [{"n": worker, "right": streak}])


def _load_held_result(tx: Transaction, row: TaskRow, worker: int, result: str | None) -> First | None:
    """Decode a held result. Return None if it can no longer be paid."""
    item = None if result is None else msgspec.json.decode(result, type=DoneItem)
    if item is None or (item.signed is not None and item.signed.generation != row.funding_generation):
        return None
    return First(tx.worker_by_number(worker), item)


def credit(tx: Transaction, row: TaskRow, worker: WorkerRow) -> None:
    """Reassign a task that is about to complete to the worker that produced its result."""
    row.worker, row.address, row.instance = worker.n, worker.ref.address, worker.ref.instance
    tx.db.write(CREDIT, [{"worker": worker.n, "seq": row.seq}])


def keep_first(tx: Transaction, worker: WorkerRow, row: TaskRow, item: DoneItem) -> Status:
    """Hold a result back and requeue the task for another worker to confirm. The attempt is not counted."""
    first = {
        "seq": row.seq,
        "fence": row.fence,
        "worker": worker.n,
        "view": orjson.dumps(item.waits).decode(),
        "at": tx.now,
        "result": msgspec.json.encode(msgspec.structs.replace(item, waits=None, manifest=None)).decode(),
    }
    tx.db.write(INSERT_FIRST, [first])
    row.passed_until = tx.now + PASSED_OVER_S
    tx.hosts.place(row, passed_over=row.demand.passed_over | {worker.n})
    give_back(tx, row, Actor.LEDGER, detail="waiting for another worker to confirm the result")
    return row.status


def refute(tx: Transaction, worker: WorkerRow, row: TaskRow, why: str, *, may_be_misread: bool = False) -> Refusal:
    """Reject a result that does not match its stored page.

    The attempt is counted, so that a page on which every worker fails becomes a dead letter. The worker's streak is
    reset and its claim budget is halved. After several failed checks it is banned.

    If a different parser version could explain the mismatch, the worker is only checked more often.
    """
    refusal = Refusal(RefusalCode.RESULT_REFUTED, f"the result does not match its stored page: {why}")
    if row.status is Status.ACTIVE:  # not cancelled in the meantime
        _retry_elsewhere(tx, worker, row, why)
    ((streak,),) = tx.db.rows(FOUND_RIGHT, n=worker.n)
    _set_streak(tx, worker.n, right_after_refuted(streak, may_be_misread=may_be_misread))
    if may_be_misread:
        return refusal
    failed_check = {"worker": worker.n, "seq": row.seq, "fence": row.fence, "at": tx.now, "why": why}
    tx.db.write(INSERT_REFUTATION, [failed_check])
    note_lost(tx, worker.n)
    ((failures,),) = tx.db.rows(REFUTED, worker=worker.n, since=tx.now - WINDOW_S)
    if is_barred(failures):
        _ban(tx, worker, f"{failures} of its results failed spot checks; most recently: {why}")
    return refusal


def _retry_elsewhere(tx: Transaction, worker: WorkerRow, row: TaskRow, reason: str) -> None:
    """Count a failed attempt, and requeue the task for another worker if attempts remain."""
    row.attempts += 1
    row.lease_until = None
    row.reason, row.detail = Reason.REFUTED.value, reason
    if row.attempts >= row.max_attempts:
        tx.move(row, Move.FAIL, Status.FAILED, Actor.LEDGER, reason=row.reason, detail=reason)
    else:
        row.passed_until = tx.now + PASSED_OVER_S
        tx.hosts.place(row, passed_over=row.demand.passed_over | {worker.n})
        tx.move(row, Move.RELEASE, Status.PENDING, Actor.LEDGER, reason=row.reason, detail=reason)


def _ban(tx: Transaction, worker: WorkerRow, reason: str) -> None:
    """Quarantine a worker on all hosts."""
    everywhere = tx.hosts.named(EVERYWHERE).n
    record = tx.book.records(worker.n).get(everywhere, CLEAN)
    if record.is_quarantined(tx.now):
        return
    tx.book.keep_record(worker.n, everywhere, quarantined(record, for_s=BARRED_S, by=None, why=reason, now=tx.now))
    note(
        tx, who=POLICY, done="quarantined", subject=f"{worker.ref.address}:{worker.ref.instance} everywhere", why=reason
    )
    for row in tx.held(worker.n):
        give_back(tx, row, Actor.LEDGER, detail=f"its worker is quarantined: {reason}")
