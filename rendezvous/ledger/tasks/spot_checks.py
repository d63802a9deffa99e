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
from rendezvous.ledger.state.audit_log import log_action
from rendezvous.ledger.state.shared_rate_limit import EVERYWHERE
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.failures import release_task
from rendezvous.ledger.tasks.quarantine import POLICY, record_lost_lease
from rendezvous.policy.quarantine import CLEAN, start_quarantine
from rendezvous.policy.retry import PASSED_OVER_S
from rendezvous.policy.spot_checks import (
    BAN_S,
    WINDOW_S,
    is_suspect,
    should_ban,
    streak_after_failed_check,
    streak_after_outvoted,
)
from swarm.model import Actor, Reason, Refusal, RefusalCode, Status, Transition

__all__ = ["HeldResult", "credit", "hold_for_confirmation", "record_passed_check", "reject_result"]

GET_STREAK: Final = Sql("SELECT coalesce(found_right, 0) FROM workers WHERE n = :n")
SET_STREAK: Final = Sql("UPDATE workers SET found_right = :right WHERE n = :n")
INCREMENT_STREAK: Final = Sql("UPDATE workers SET found_right = coalesce(found_right, 0) + 1 WHERE n = :n")
INSERT_HELD_RESULT: Final = Sql("""
    INSERT INTO first_results (seq, fence, worker, view, at, result) VALUES (:seq, :fence, :worker, :view, :at, :result)
""")
CREDIT: Final = Sql("UPDATE tasks SET worker = :worker WHERE seq = :seq")
HELD_RESULTS: Final = Sql("""
    SELECT fence, worker, result, coalesce(found_right, 0) AS found_right
    FROM first_results JOIN workers ON workers.n = first_results.worker WHERE seq = :seq ORDER BY fence
""")
INSERT_FAILED_CHECK: Final = Sql("""
    INSERT INTO refutations (worker, seq, fence, at, why) VALUES (:worker, :seq, :fence, :at, :why)
    ON CONFLICT DO NOTHING
""")
DELETE_HELD_RESULTS: Final = Sql("DELETE FROM first_results WHERE seq = :seq")
COUNT_FAILED_CHECKS: Final = Sql("SELECT count(*) FROM refutations WHERE worker = :worker AND at > :since")


@attrs.frozen
class HeldResult:
    """A result that was held back for confirmation, and the worker that produced it."""

    worker: WorkerRow
    item: DoneItem


def record_passed_check(tx: Transaction, worker: WorkerRow, row: TaskRow, item: DoneItem) -> HeldResult | None:
    """Record a passed spot check, and update the streaks of the workers that fetched the page earlier.

    Returns:
        The earlier result that this one confirms and that should complete the task, if any.
    """
    first, passed = None, [worker.n]
    for fence, number, result, streak in tx.db.rows(HELD_RESULTS, seq=row.seq) if item.agreed else ():
        if fence in item.alone:
            _set_streak(tx, number, streak_after_outvoted(streak))
        elif fence in item.agreed:
            passed.append(number)
            if first is None and not is_suspect(streak):
                first = _load_held_result(tx, row, number, result)
    tx.db.write(INCREMENT_STREAK, [{"n": number} for number in passed])
    tx.db.write(DELETE_HELD_RESULTS, [{"seq": row.seq}])
    return first


def _set_streak(tx: Transaction, worker: int, streak: int) -> None:
    tx.db.write(SET_STREAK, [{"n": worker, "right": streak}])


def _load_held_result(tx: Transaction, row: TaskRow, worker: int, result: str | None) -> HeldResult | None:
    """Decode a held result. Return None if it can no longer be paid."""
    item = None if result is None else msgspec.json.decode(result, type=DoneItem)
    if item is None or (item.signed is not None and item.signed.generation != row.funding_generation):
        return None
    return HeldResult(tx.worker_by_number(worker), item)


def credit(tx: Transaction, row: TaskRow, worker: WorkerRow) -> None:
    """Reassign a task that is about to complete to the worker that produced its result."""
    row.worker, row.address, row.instance = worker.n, worker.ref.address, worker.ref.instance
    tx.db.write(CREDIT, [{"worker": worker.n, "seq": row.seq}])


def hold_for_confirmation(tx: Transaction, worker: WorkerRow, row: TaskRow, item: DoneItem) -> Status:
    """Hold a result back and requeue the task for another worker to confirm. The attempt is not counted."""
    first = {
        "seq": row.seq,
        "fence": row.fence,
        "worker": worker.n,
        "view": orjson.dumps(item.waits).decode(),
        "at": tx.now,
        "result": msgspec.json.encode(msgspec.structs.replace(item, waits=None, manifest=None)).decode(),
    }
    tx.db.write(INSERT_HELD_RESULT, [first])
    row.passed_until = tx.now + PASSED_OVER_S
    tx.hosts.place(row, passed_over=row.requirements.passed_over | {worker.n})
    release_task(tx, row, Actor.LEDGER, detail="waiting for another worker to confirm the result")
    return row.status


def reject_result(
    tx: Transaction, worker: WorkerRow, row: TaskRow, why: str, *, may_be_misread: bool = False
) -> Refusal:
    """Reject a result that does not match its stored page.

    The attempt is counted, so that a page on which every worker fails becomes a dead letter. The worker's streak is
    reset and its claim budget is halved. After several failed checks it is banned.

    If a different parser version could explain the mismatch, the worker is only checked more often.
    """
    refusal = Refusal(RefusalCode.RESULT_REFUTED, f"the result does not match its stored page: {why}")
    if row.status is Status.ACTIVE:  # not cancelled in the meantime
        _retry_elsewhere(tx, worker, row, why)
    ((streak,),) = tx.db.rows(GET_STREAK, n=worker.n)
    _set_streak(tx, worker.n, streak_after_failed_check(streak, may_be_misread=may_be_misread))
    if may_be_misread:
        return refusal
    failed_check = {"worker": worker.n, "seq": row.seq, "fence": row.fence, "at": tx.now, "why": why}
    tx.db.write(INSERT_FAILED_CHECK, [failed_check])
    record_lost_lease(tx, worker.n)
    ((failures,),) = tx.db.rows(COUNT_FAILED_CHECKS, worker=worker.n, since=tx.now - WINDOW_S)
    if should_ban(failures):
        _ban(tx, worker, f"{failures} of its results failed spot checks; most recently: {why}")
    return refusal


def _retry_elsewhere(tx: Transaction, worker: WorkerRow, row: TaskRow, reason: str) -> None:
    """Count a failed attempt, and requeue the task for another worker if attempts remain."""
    row.attempts += 1
    row.lease_until = None
    row.reason, row.detail = Reason.REFUTED.value, reason
    if row.attempts >= row.max_attempts:
        tx.transition(row, Transition.FAIL, Status.FAILED, Actor.LEDGER, reason=row.reason, detail=reason)
    else:
        row.passed_until = tx.now + PASSED_OVER_S
        tx.hosts.place(row, passed_over=row.requirements.passed_over | {worker.n})
        tx.transition(row, Transition.RELEASE, Status.PENDING, Actor.LEDGER, reason=row.reason, detail=reason)


def _ban(tx: Transaction, worker: WorkerRow, reason: str) -> None:
    """Quarantine a worker on all hosts."""
    everywhere = tx.hosts.named(EVERYWHERE).n
    record = tx.rule_cache.records(worker.n).get(everywhere, CLEAN)
    if record.is_quarantined(tx.now):
        return
    tx.rule_cache.save_record(
        worker.n, everywhere, start_quarantine(record, for_s=BAN_S, by=None, why=reason, now=tx.now)
    )
    log_action(
        tx,
        who=POLICY,
        action="quarantined",
        subject=f"{worker.ref.address}:{worker.ref.instance} everywhere",
        why=reason,
    )
    for row in tx.held(worker.n):
        release_task(tx, row, Actor.LEDGER, detail=f"its worker is quarantined: {reason}")
