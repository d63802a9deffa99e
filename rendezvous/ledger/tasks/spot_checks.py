"""The effects of spot checks on tasks and workers.

A result that fails its check is rejected, and another worker retries the task. A result that is selected for refetching
is held back with its reward, and the task is funded again for the next fetch. The last fetch completes the task.

The crawler performs the checks, and ``rendezvous.ledger.policy.spot_checks`` has the rules.
Repeated function calls are decided in ``call_checks``.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import attrs
import orjson

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.ops import DoneItem
from rendezvous.ledger.models.rows import TaskRow, WorkerRow
from rendezvous.ledger.policy.outvotes import (
    PAUSE_S,
    Agreement,
    forfeits_reward,
    invents_pages,
    needs_pause,
    returns_wrong_results,
)
from rendezvous.ledger.policy.quarantine import CLEAN
from rendezvous.ledger.policy.retry import PASSED_OVER_S
from rendezvous.ledger.policy.spot_checks import (
    BAN_S,
    WINDOW_S,
    should_ban,
    streak_after_failed_check,
    streak_after_outvoted,
)
from rendezvous.ledger.state.shared_rate_limit import EVERYWHERE
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.comparisons import add_fetch, load_fetches, misreads_most_pages, set_verdict
from rendezvous.ledger.tasks.failures import release_task
from rendezvous.ledger.tasks.quarantine import quarantine_worker, record_accepted_result, record_lost_lease
from swarm.model import Actor, Reason, Refusal, RefusalCode, Status, Transition
from swarm.stored_text import add_unchecked_pages, read_unchecked_pages

#: The API server saw enough funds for another fetch, but they are gone. It will decide again.
FUNDS_SPENT: Final = Refusal(
    RefusalCode.RATE_LIMITED, "the job's funds changed during the spot check; report this result again", 2.0
)

GET_STREAK: Final = Sql("SELECT coalesce(found_right, 0) FROM workers WHERE n = :n")
SET_STREAK: Final = Sql("UPDATE workers SET found_right = :right WHERE n = :n")
RESET_STREAK: Final = Sql("UPDATE workers SET found_right = 0 WHERE n = :n AND found_right > 0")
INCREMENT_STREAK: Final = Sql("UPDATE workers SET found_right = coalesce(found_right, 0) + 1 WHERE n = :n")
INSERT_HELD_RESULT: Final = Sql("""
    INSERT INTO first_results (seq, fence, worker, view, at) VALUES (:seq, :fence, :worker, :view, :at)
""")
HELD_RESULTS: Final = Sql("""
    SELECT first_results.fence, first_results.worker, coalesce(is_misread, 0)
    FROM first_results LEFT JOIN comparisons ON comparisons.fence = first_results.fence
    WHERE seq = :seq ORDER BY first_results.fence
""")
INSERT_FAILED_CHECK: Final = Sql("""
    INSERT INTO refutations (worker, seq, fence, at, why) VALUES (:worker, :seq, :fence, :at, :why)
    ON CONFLICT DO NOTHING
""")
COUNT_ACCEPTED: Final = Sql("SELECT count(*) FROM tasks WHERE job = :job AND worker = :worker AND status = 'completed'")
DELETE_HELD_RESULTS: Final = Sql("DELETE FROM first_results WHERE seq = :seq")
COUNT_FAILED_CHECKS: Final = Sql("SELECT count(*) FROM refutations WHERE worker = :worker AND at > :since")


def record_passed_check(tx: Transaction, worker: WorkerRow, row: TaskRow, item: DoneItem) -> None:
    """Record a passed spot check, and the verdicts on the page's earlier fetches."""
    held = tx.db.rows(HELD_RESULTS, seq=row.seq) if item.agreed else ()
    majority, passed = [worker], [worker]
    if len(held) == 1:  # a third fetch is not recorded, because it cannot be outvoted
        add_fetch(tx, worker.n, row, is_first=False)
        set_verdict(tx, worker.n, row.fence, Agreement.AGREED)
    for fence, number, is_misread in held:
        if fence in item.agreed:
            set_verdict(tx, number, fence, Agreement.AGREED)
            majority.append(tx.worker_by_number(number))
            if not is_misread:
                passed.append(majority[-1])
                record_accepted_result(tx, majority[-1])
    tx.db.write(INCREMENT_STREAK, [{"n": number} for number in {entry.n for entry in passed}])
    by_trusted = any(_is_trusted(tx, entry) for entry in majority)
    for fence, number, _ in held:
        if fence in item.alone and row.requirements.rules.returns_value:
            _record_outvoted_call(tx, tx.worker_by_number(number), row, fence)
        elif fence in item.alone:
            _record_outvote(tx, tx.worker_by_number(number), row, fence, by_trusted=by_trusted)
    discard_held_results(tx, row)


def discard_held_results(tx: Transaction, row: TaskRow) -> None:
    """Delete a task's earlier results, so that no later fetch is compared with them."""
    tx.db.write(DELETE_HELD_RESULTS, [{"seq": row.seq}])


def _record_outvote(tx: Transaction, worker: WorkerRow, row: TaskRow, fence: int, *, by_trusted: bool) -> None:
    """Check an outvoted worker more often. Depending on its record, also withhold the reward, and pause or ban it."""
    set_verdict(tx, worker.n, fence, Agreement.OVERRULED if by_trusted else Agreement.OUTVOTED)
    if _is_trusted(tx, worker):
        return
    _penalize_streak(tx, worker)
    own, others = load_fetches(tx, worker.n)
    if row.reward_wei != "0" and forfeits_reward(own, others):
        tx.money.forfeit(row, fence)
    if not (by_trusted and needs_pause(own, others)):
        return
    if invents_pages(own, others):
        overruled = sum(fetch.verdict == Agreement.OVERRULED for fetch in own)
        reason = f"a trusted worker saw a different page for {overruled} of its {len(own)} compared results"
        _ban(tx, worker, row, reason)
    else:
        _pause(tx, worker, row)


def _record_outvoted_call(tx: Transaction, worker: WorkerRow, row: TaskRow, fence: int) -> None:
    """Withhold the reward and check the worker more often. Depending on its record, keep it from the function.

    It is not banned from other work, because a function's results may depend on the platform.
    """
    set_verdict(tx, worker.n, fence, Agreement.OUTVOTED)
    if row.reward_wei != "0":
        tx.money.forfeit(row, fence)
    if _is_trusted(tx, worker):
        return
    _penalize_streak(tx, worker)
    own, others = ([run for run in runs if run.host == row.host] for runs in load_fetches(tx, worker.n))
    if returns_wrong_results(own, others):
        outvoted = sum(run.verdict == Agreement.OUTVOTED for run in own)
        reason = f"other workers outvoted {outvoted} of its {len(own)} compared results"
        _quarantine(tx, worker, row.requirements.kind, reason)


def _penalize_streak(tx: Transaction, worker: WorkerRow) -> None:
    ((streak,),) = tx.db.rows(GET_STREAK, n=worker.n)
    _set_streak(tx, worker.n, streak_after_outvoted(streak))


def reset_streaks(tx: Transaction, workers: Iterable[int]) -> None:
    """Check all results of these workers again, like those of new workers."""
    tx.db.write(RESET_STREAK, [{"n": number} for number in workers])


def _pause(tx: Transaction, worker: WorkerRow, row: TaskRow) -> None:
    """Start a cool-off on the task's host. It names no network, so it cannot confirm that the host blocks workers."""
    record = tx.rule_cache.records(worker.n).get(row.host, CLEAN)
    if not record.is_held(tx.now):
        why = "a trusted worker saw a different page"
        paused = attrs.evolve(record, held_until=tx.now + PAUSE_S, held_why=why, prefix=None)
        tx.rule_cache.save_record(worker.n, row.host, paused)


def _is_trusted(tx: Transaction, worker: WorkerRow) -> bool:
    return worker.ref.address in tx.rule_cache.trusted


def _set_streak(tx: Transaction, worker: int, streak: int) -> None:
    tx.db.write(SET_STREAK, [{"n": worker, "right": streak}])


def hold_for_confirmation(tx: Transaction, worker: WorkerRow, row: TaskRow, item: DoneItem) -> Status | Refusal:
    """Hold a result back and requeue the task for another fetch. The attempt is not counted."""
    is_first = not tx.db.rows(HELD_RESULTS, seq=row.seq)
    if not _hold(tx, worker, row, item, is_first=is_first):
        return FUNDS_SPENT
    parties = {number for _, number, _ in tx.db.rows(HELD_RESULTS, seq=row.seq)}
    passed_over = row.requirements.passed_over | parties
    if item.may_repeat:
        passed_over -= parties - {worker.n}
    row.passed_until = tx.now + PASSED_OVER_S
    tx.hosts.place(row, passed_over=passed_over, disputed=not is_first)
    release_task(tx, row, Actor.LEDGER, detail="waiting for another worker to confirm the result")
    return row.status


def fail_disputed(tx: Transaction, worker: WorkerRow, row: TaskRow, detail: str) -> Refusal:
    """Fail a task whose results have no majority. Nobody is blamed, but its workers are checked more often."""
    reset_streaks(tx, {worker.n, *(number for _, number, _ in tx.db.rows(HELD_RESULTS, seq=row.seq))})
    if row.status is Status.ACTIVE:  # not cancelled in the meantime
        row.attempts += 1
        row.lease_until = None
        row.reason = Reason.DISPUTED.value
        row.detail = detail
        tx.transition(row, Transition.FAIL, Status.FAILED, Actor.LEDGER, reason=row.reason, detail=detail)
    return Refusal(RefusalCode.RESULT_REFUTED, detail)


def hold_misread(tx: Transaction, worker: WorkerRow, row: TaskRow, item: DoneItem) -> None:
    """Hold the page of a result whose rows are about to be rejected, so that the fetch is compared and paid."""
    if row.attempts + 1 < row.max_attempts and not misreads_most_pages(tx, worker.n):
        _hold(tx, worker, row, item, is_first=not tx.db.rows(HELD_RESULTS, seq=row.seq))


def _hold(tx: Transaction, worker: WorkerRow, row: TaskRow, item: DoneItem, *, is_first: bool) -> bool:
    """Store a result for comparison. Return False, having changed nothing, if the next fetch cannot be funded."""
    if row.reward_wei != "0" and not tx.money.hold(row, item.cid):
        return False
    view = orjson.dumps(item.waits).decode()
    tx.db.run(INSERT_HELD_RESULT, seq=row.seq, fence=row.fence, worker=worker.n, view=view, at=tx.now)
    may_be_outdated = is_first and not row.requirements.rules.returns_value  # only a page changes over time
    add_fetch(tx, worker.n, row, is_first=may_be_outdated, is_misread=item.may_be_misread)
    return True


def reject_result(
    tx: Transaction, worker: WorkerRow, row: TaskRow, why: str, *, may_be_misread: bool = False
) -> Refusal:
    """Reject a result that does not match its stored page, or a malformed result of a call.

    The attempt is counted, so that a page on which every worker fails becomes a dead letter. The worker's streak is
    reset and its claim budget is halved. After several failed checks it is banned.

    If a different parser version could explain the mismatch, the worker is only checked more often.
    """
    message = why if row.requirements.rules.returns_value else f"the result does not match its stored page: {why}"
    refusal = Refusal(RefusalCode.RESULT_REFUTED, message)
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
        _ban(tx, worker, row, f"{failures} of its results failed spot checks; most recently: {why}")
    return refusal


def reject_page(tx: Transaction, worker: WorkerRow, row: TaskRow, item: DoneItem) -> Refusal:
    """Reject a page's rows, and note on its task how many of the worker's accepted pages are now in doubt.

    Those were streamed and paid at once, so they cannot be taken back. The note makes them a gap in the job's verdict.
    """
    notes = dict(read_unchecked_pages(row.detail or ""))
    count = tx.db.rows(COUNT_ACCEPTED, job=row.job, worker=worker.n)[0][0]
    if item.checked_pages is not None and count > item.checked_pages:
        notes[worker.ref.address] = count
    refusal = reject_result(tx, worker, row, item.refuted or "", may_be_misread=item.may_be_misread)
    row.detail = add_unchecked_pages(row.detail, notes.items())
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


def _ban(tx: Transaction, worker: WorkerRow, reported: TaskRow, reason: str) -> None:
    """Quarantine a worker on all hosts, and release its tasks except for the one whose report is being handled."""
    if not _quarantine(tx, worker, EVERYWHERE, reason):
        return
    for row in tx.held(worker.n):
        if row.seq != reported.seq:
            release_task(tx, row, Actor.LEDGER, detail=f"its worker is quarantined: {reason}")


def _quarantine(tx: Transaction, worker: WorkerRow, scope: str, reason: str) -> bool:
    """Quarantine a worker on all hosts or from a function's kind. Return False if it already is."""
    return quarantine_worker(tx, worker.n, tx.hosts.named(scope).n, for_s=BAN_S, by=None, why=reason)
