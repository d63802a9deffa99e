"""What becomes of results that were looked at: a refuted one isn't accepted, and its task runs elsewhere.

One that waits for a second worker's isn't either, until that one has seen the same page: then it completes the task.

Whether a result is right the door finds out (``rendezvous.api.dispatch.spot_checks``); the rules are
``rendezvous.policy.spot_checks``.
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
#: Nobody is compared with them any more.
FORGET_FIRST: Final = Sql("DELETE FROM first_results WHERE seq = :seq")
REFUTED: Final = Sql("SELECT count(*) FROM refutations WHERE worker = :worker AND at > :since")


@attrs.frozen
class First:
    """A result that waited, and whose it is."""

    worker: WorkerRow
    item: DoneItem


def note_right(tx: Transaction, worker: WorkerRow, row: TaskRow, item: DoneItem) -> First | None:
    """A result was looked at, and is what its page says; who fetched the page before is judged by it.

    Returns:
        What completes the task, where somebody else saw the same page before.
    """
    first, right = None, [worker.n]
    for fence, number, result, found_right in tx.db.rows(FIRSTS, seq=row.seq) if item.agreed else ():
        if fence in item.alone:
            _set_right(tx, number, right_after_alone(found_right))
        elif fence in item.agreed:
            right.append(number)
            if first is None and not is_suspect(found_right):
                first = _first(tx, row, number, result)
    tx.db.write(ONE_MORE_RIGHT, [{"n": number} for number in right])
    tx.db.write(FORGET_FIRST, [{"seq": row.seq}])
    return first


def _set_right(tx: Transaction, worker: int, found_right: int) -> None:
    tx.db.write(SET_RIGHT, [{"n": worker, "right": found_right}])


def _first(tx: Transaction, row: TaskRow, worker: int, result: str | None) -> First | None:
    """A result that waited; None where nobody can be paid for it any more."""
    item = None if result is None else msgspec.json.decode(result, type=DoneItem)
    if item is None or (item.signed is not None and item.signed.generation != row.funding_generation):
        return None
    return First(tx.worker_by_number(worker), item)


def credit(tx: Transaction, row: TaskRow, worker: WorkerRow) -> None:
    """Give a task that is about to be completed to the worker whose result it is."""
    row.worker, row.address, row.instance = worker.n, worker.ref.address, worker.ref.instance
    tx.db.write(CREDIT, [{"worker": worker.n, "seq": row.seq}])


def keep_first(tx: Transaction, worker: WorkerRow, row: TaskRow, item: DoneItem) -> Status:
    """Have another worker fetch a page, too, before a result of it counts; this one's attempt is no failure."""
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
    give_back(tx, row, Actor.LEDGER, detail="another worker fetches the page, too, before a result counts")
    return row.status


def refute(tx: Transaction, worker: WorkerRow, row: TaskRow, why: str, *, may_be_misread: bool = False) -> Refusal:
    """Take a task from the worker whose result isn't what its page says.

    The attempt counts, so that a page on which nobody can be right ends as a dead letter. The worker is looked at like
    a newcomer from now on, and holds less at once; after several such results it gets nothing any more.

    One that may read pages by another version is looked at more often, and nothing else is held against it.
    """
    refusal = Refusal(RefusalCode.RESULT_REFUTED, f"the result isn't what its page says: {why}")
    if row.status is Status.ACTIVE:  # it wasn't called off
        _try_elsewhere(tx, worker, row, why)
    ((found_right,),) = tx.db.rows(FOUND_RIGHT, n=worker.n)
    _set_right(tx, worker.n, right_after_refuted(found_right, may_be_misread=may_be_misread))
    if may_be_misread:
        return refusal
    refuted = {"worker": worker.n, "seq": row.seq, "fence": row.fence, "at": tx.now, "why": why}
    tx.db.write(INSERT_REFUTATION, [refuted])
    note_lost(tx, worker.n)
    ((times,),) = tx.db.rows(REFUTED, worker=worker.n, since=tx.now - WINDOW_S)
    if is_barred(times):
        _bar(tx, worker, f"{times} of its results weren't what their pages say; the last one: {why}")
    return refusal


def _try_elsewhere(tx: Transaction, worker: WorkerRow, row: TaskRow, why: str) -> None:
    """Count the attempt as failed, and have another worker run the task while it has one left."""
    row.attempts += 1
    row.lease_until = None
    row.reason, row.detail = Reason.REFUTED.value, why
    if row.attempts >= row.max_attempts:
        tx.move(row, Move.FAIL, Status.FAILED, Actor.LEDGER, reason=row.reason, detail=why)
    else:
        row.passed_until = tx.now + PASSED_OVER_S
        tx.hosts.place(row, passed_over=row.demand.passed_over | {worker.n})
        tx.move(row, Move.RELEASE, Status.PENDING, Actor.LEDGER, reason=row.reason, detail=why)


def _bar(tx: Transaction, worker: WorkerRow, why: str) -> None:
    """Put a worker in quarantine on every host."""
    everywhere = tx.hosts.named(EVERYWHERE).n
    record = tx.book.records(worker.n).get(everywhere, CLEAN)
    if record.is_quarantined(tx.now):
        return
    tx.book.keep_record(worker.n, everywhere, quarantined(record, for_s=BARRED_S, by=None, why=why, now=tx.now))
    note(tx, who=POLICY, done="quarantined", subject=f"{worker.ref.address}:{worker.ref.instance} everywhere", why=why)
    for row in tx.held(worker.n):
        give_back(tx, row, Actor.LEDGER, detail=f"its worker is in quarantine: {why}")
