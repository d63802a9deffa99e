"""The decision on a function call that was selected for a spot check.

Calls are held back, paid and routed like refetched pages. But the root cannot verify a result by itself, and a
deterministic function has only one right answer. A call with differing results therefore completes only if two runs
agree, and fails otherwise.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

import attrs
import msgspec
import orjson

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.ops import DoneItem, FailedItem
from rendezvous.ledger.models.rows import TaskRow, WorkerRow
from rendezvous.ledger.policy.retry import PASSED_OVER_S, allows_retry
from rendezvous.ledger.policy.spot_checks import MAX_WORKERS, Sighting, View, compare, refetch_rate
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.failures import release_task
from rendezvous.ledger.tasks.faults import has_other_worker
from rendezvous.ledger.tasks.spot_checks import fail_disputed, hold_for_confirmation, reset_streaks
from swarm.model import Actor, Address, Refusal, Status

HELD_RUNS: Final = Sql("""
    SELECT fence, worker, address, view, at FROM first_results JOIN workers ON workers.n = first_results.worker
    WHERE seq = :seq ORDER BY fence
""")
#: A worker's streak, or no row if the job has no spot checks.
CHECKED_STREAK: Final = Sql("""
    SELECT coalesce(found_right, 0) FROM jobs JOIN workers ON workers.n = :worker
    WHERE jobs.n = :job AND jobs.acceptance = 'spot-check'
""")

_NO_WORKER: Final = "no other worker was available to run the call"


class _Run(NamedTuple):
    """An earlier run of a call, whose result is held back."""

    fence: int
    worker: int
    address: Address
    view: View
    at: float


def judge_result(
    tx: Transaction, worker: WorkerRow, row: TaskRow, item: DoneItem, view: View
) -> DoneItem | Status | Refusal:
    """Compare a result with the call's earlier ones.

    Returns:
        The result with its verdict if it completes the call. Otherwise the response to the worker, after the call has
        been requeued or has failed.
    """
    runs = _load_runs(tx, row)
    address = worker.ref.address
    if any(run.address == address for run in runs):
        return _judge_own_repeat(tx, worker, row, item, view)
    comparison = compare(Sighting(address, view), [Sighting(run.address, run.view) for run in runs])
    if comparison.agreed:
        agreed = tuple(runs[index].fence for index in comparison.agreed)
        outvoted = tuple(runs[index].fence for index in comparison.outvoted)
        return msgspec.structs.replace(item, is_right=True, agreed=agreed, alone=outvoted)
    if len(runs) + 1 >= MAX_WORKERS:
        return _fail_disputed(tx, worker, row, "a third run matched neither; the function may not be deterministic")
    obstacle = _hold_for_another_run(tx, worker, row, msgspec.structs.replace(item, waits=dict(view)), runs)
    if obstacle is None:
        return row.status
    if runs:
        return _fail_disputed(tx, worker, row, obstacle)
    return msgspec.structs.replace(item, unchecked=obstacle)


def check_failure(tx: Transaction, worker: WorkerRow, row: TaskRow, item: FailedItem) -> bool:
    """Requeue a failed call for a spot check, without counting the attempt.

    A failure is checked if it contradicts a held result. One that would be final is sampled like a result.

    Returns:
        False if the failure stands, because it is not selected, another worker has confirmed it, or none is left.
    """
    runs = _load_runs(tx, row)
    address = worker.ref.address
    is_confirmed = any(tx.worker_by_number(failure.worker).ref.address != address for failure in row.failures())
    is_due = not is_confirmed and (bool(runs) or _is_sampled(tx, worker, row, item))
    if is_due and _route_to_others(tx, row, {run.address for run in runs}):
        detail = f"waiting for another worker to confirm the failure ({item.reason})"
        release_task(tx, row, Actor.LEDGER, detail=detail)
        return True
    reset_streaks(tx, [run.worker for run in runs])  # they may have returned a value instead of raising
    return False


def _is_sampled(tx: Transaction, worker: WorkerRow, row: TaskRow, item: FailedItem) -> bool:
    is_retried = allows_retry(item.reason, retry_hint=item.retryable, rules=tx.settings.retry, is_call=True)
    if is_retried and row.attempts + 1 < row.max_attempts:
        return False
    streaks = tx.db.rows(CHECKED_STREAK, job=row.job, worker=worker.n)
    return any(tx.rng.random() < refetch_rate(streak) for (streak,) in streaks)


def forfeit_disputed_runs(tx: Transaction, row: TaskRow) -> None:
    """Withhold the rewards of a call that is being cancelled, if its runs disagree. At least one of them is wrong."""
    if row.requirements.rules.returns_value and row.reward_wei != "0" and len(runs := _load_runs(tx, row)) > 1:
        for run in runs:
            tx.money.forfeit(row, run.fence)


def _load_runs(tx: Transaction, row: TaskRow) -> list[_Run]:
    return [
        _Run(fence, worker, address, orjson.loads(view), at)
        for fence, worker, address, view, at in tx.db.rows(HELD_RUNS, seq=row.seq)
    ]


def _judge_own_repeat(
    tx: Transaction, worker: WorkerRow, row: TaskRow, item: DoneItem, view: View
) -> DoneItem | Status | Refusal:
    """Handle a worker's second result for a call. It confirms nothing, and earns no second reward."""
    runs = _load_runs(tx, row)
    may_wait = row.status is Status.ACTIVE and (row.granted_at or tx.now) < runs[-1].at + PASSED_OVER_S
    if may_wait and _route_to_others(tx, row, {run.address for run in runs}):  # a lost lease had reset the routing
        release_task(tx, row, Actor.LEDGER, detail="a worker cannot confirm its own result")
        return row.status
    if any(run.view != view for run in runs):
        return _fail_disputed(tx, worker, row, _NO_WORKER)
    if row.reward_wei != "0":
        tx.money.forfeit(row, runs[0].fence)
    return msgspec.structs.replace(item, unchecked=_NO_WORKER)


def _hold_for_another_run(
    tx: Transaction, worker: WorkerRow, row: TaskRow, item: DoneItem, runs: Sequence[_Run]
) -> str | None:
    """Hold a result back and requeue its call, or return the reason why that is impossible."""
    if row.status is not Status.ACTIVE:
        return "the call was cancelled"
    if row.requirements.prepaid or (item.accepted and row.on_channels):
        return "the call was paid before the root was restored"
    if not _route_to_others(tx, row, {worker.ref.address, *(run.address for run in runs)}):
        return _NO_WORKER
    if isinstance(hold_for_confirmation(tx, worker, row, item), Refusal):
        return "the budget, allowance, wallet or gas limit does not cover another run"
    return None


def _route_to_others(tx: Transaction, row: TaskRow, addresses: set[Address]) -> bool:
    """Keep a call from the workers that have run it. Return False, having changed nothing, if none would be left.

    ``addresses`` are the workers that returned results. Those that failed the call are passed over too.
    """
    if row.requirements.has_context:  # a profile or session is bound to its worker
        return False
    addresses = addresses | {tx.worker_by_number(failure.worker).ref.address for failure in row.failures()}
    requirements = row.requirements
    parties = [ref for ref in tx.fleet.eligible(requirements, now=tx.now) if ref.address in addresses]
    passed_over = frozenset(party.n for party in tx.workers(parties))
    priced = attrs.evolve(requirements, pays_below_wei=int(row.reward_wei) + 1, passed_over=passed_over)
    if not has_other_worker(tx, priced):
        return False
    row.passed_until = tx.now + PASSED_OVER_S
    tx.hosts.place_now(row, passed_over=passed_over)
    return True


def _fail_disputed(tx: Transaction, worker: WorkerRow, row: TaskRow, cause: str) -> Refusal:
    return fail_disputed(tx, worker, row, f"two runs of the call returned different results, and {cause}")
