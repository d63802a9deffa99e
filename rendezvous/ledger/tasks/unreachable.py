"""The routing of pages around the workers that cannot reach their site.

``rendezvous.policy.reachability`` has the rules. Every request still needs a grant, so the site's rate does not rise.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Set
from itertools import islice
from typing import Final

from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import FailedItem
from rendezvous.ledger.models.rows import Loss, TaskRow, WorkerRow
from rendezvous.ledger.state.audit_log import log_action
from rendezvous.ledger.state.live_workers import declines
from rendezvous.ledger.state.rules import QUARANTINE
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.failures import release_task
from rendezvous.ledger.tasks.quarantine import POLICY
from rendezvous.policy.quarantine import start_quarantine
from rendezvous.policy.reachability import LARGE_SWARM, SiteReach, compute_quarantine_s, is_excused, keeps_last_attempt
from rendezvous.policy.retry import PASSED_OVER_S
from swarm.model import NETWORK_REASONS, Actor, Reason
from swarm.wire.workers import to_line

#: A TLS error can come from the worker's own clock, certificates or network.
_UNREACHED_REASONS: Final = NETWORK_REASONS | {Reason.TLS}
#: Failures that concern only the page, and show that the site serves this worker.
_SERVED_REASONS: Final = frozenset({Reason.HTTP_4XX, Reason.FORBIDDEN, Reason.SELECTOR_MISSING})


def record_completed_page(tx: Transaction, worker: WorkerRow, row: TaskRow) -> None:
    """Record that a worker reaches a page's site, which is evidence against those that have failed the page."""
    reach = _get_reach(tx, row)
    reach.record_response(worker.n, now=tx.now)
    for failure in row.failures():
        reach.contradict(failure.worker)


def requeue_failed_page(tx: Transaction, worker: WorkerRow, row: TaskRow, item: FailedItem, *, name: str) -> bool:
    """Direct the retry after a network failure to another worker.

    Returns:
        True if the page was requeued at once and without counting the attempt, because the worker is probably at fault.
    """
    if item.reason in _SERVED_REASONS:
        _get_reach(tx, row).record_response(worker.n, now=tx.now)
    if item.reason not in _UNREACHED_REASONS or item.retry_after_s is not None:
        return False
    reach = _get_reach(tx, row)
    reaching = reach.list_reaching(now=tx.now)
    reach.record_failure(worker.n, granted_at=row.granted_at or tx.now, now=tx.now)
    if reach.is_to_blame(worker.n, now=tx.now):
        _quarantine(tx, worker, row, why=f"{name} cannot reach the site, although others can ({item.reason})")
    if row.max_attempts == 1 or row.requirements.has_context:  # it must not be repeated, or is bound to its worker
        return False
    failed = {failure.worker for failure in row.failures()}
    barred = (row.requirements.passed_over - failed) | row.requirements.declined_by | {worker.n}
    others = _sample_available(tx, row, barred=barred, failed=failed, reaching=reaching)
    if not others:
        return False
    row.add_loss(Loss(worker.n, tx.now, is_failure=True))
    is_free = is_excused(item.reason, worker.n, failed=failed, reaching=reaching, others=others)
    if row.attempts + 1 >= row.max_attempts:
        is_free |= keeps_last_attempt(worker.n, failed=failed, reaching=reaching, others=others)
    if is_free or worker.n in failed or len(others) < LARGE_SWARM:
        _pass_over(tx, row, worker.n, others)
    if is_free:
        release_task(tx, row, Actor.ASSIGNEE, reason=item.reason, detail=f"{item.detail} (worker {name})".lstrip())
    return is_free


def _get_reach(tx: Transaction, row: TaskRow) -> SiteReach:
    reach = tx.fleet.reach.get(row.host)
    if reach is None:
        reach = tx.fleet.reach[row.host] = SiteReach()
    return reach


def _pass_over(tx: Transaction, row: TaskRow, worker: int, others: Set[int]) -> None:
    passed_over = row.requirements.passed_over
    if others <= passed_over:  # all of them have failed it too, so they take turns
        passed_over -= others
    row.passed_until = tx.now + PASSED_OVER_S
    tx.hosts.place(row, passed_over=passed_over | {worker})


def _sample_available(
    tx: Transaction, row: TaskRow, *, barred: Set[int], failed: Set[int], reaching: Set[int]
) -> set[int]:
    """Return enough of the workers that could run a page for the rules to decide as they would with all of them.

    Listing all of them would hold up the ledger's writer in a large swarm.
    """
    excluded = tx.rule_cache.list_excluded(row.requirements) | tx.rule_cache.list_barred_from(row.host_name)
    excluded |= {tx.worker_by_number(number).ref for number in barred}

    def iter_available(among: Iterable[WorkerRef] | None = None) -> Iterator[WorkerRef]:
        for ref, facts in tx.fleet.iter_eligible(row.requirements, now=tx.now, among=among):
            if ref not in excluded and not facts.is_stalled and not declines(facts, row.host_name):
                yield ref

    untried_first = (tx.worker_by_number(number).ref for number in (*(reaching - failed), *(reaching & failed)))
    size = LARGE_SWARM + len(failed | row.requirements.passed_over)
    refs = [*islice(iter_available(), size), *islice(iter_available(untried_first), 1)]
    return {worker.n for worker in tx.workers(refs)}


def _quarantine(tx: Transaction, worker: WorkerRow, row: TaskRow, *, why: str) -> None:
    record = tx.rule_cache.record(worker.n, row.host)
    if record.is_quarantined(tx.now):
        return
    why = to_line(why)
    record = start_quarantine(record, for_s=compute_quarantine_s(record.quarantines), by=None, why=why, now=tx.now)
    tx.rule_cache.save_record(worker.n, row.host, record)
    tx.next(QUARANTINE)
    subject = f"{worker.ref.address}:{worker.ref.instance} on {row.host_name}"
    log_action(tx, who=POLICY, action="quarantined", subject=subject, why=why)
