"""Handling of block reports, automatic quarantines and claim budgets.

This module applies the ``quarantine``, ``egress`` and ``budget`` rules from ``rendezvous.ledger.policy`` to the ledger.
"""

from __future__ import annotations

from itertools import islice

import attrs

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.rows import TaskRow, WorkerRow
from rendezvous.ledger.policy import budget
from rendezvous.ledger.policy.egress import FLAGGED_AFTER, are_different_networks
from rendezvous.ledger.policy.quarantine import (
    CLEAN,
    REQUEUE_RESTRICTION_S,
    WINDOW_S,
    HostRecord,
    confirmed_until,
    has_recovered,
    quarantine_s,
    record_block,
    share_left,
    shared_wait_s,
    should_quarantine,
    start_quarantine,
)
from rendezvous.ledger.policy.rate_limit import slow_down
from rendezvous.ledger.state.audit_log import log_action
from rendezvous.ledger.state.rules import QUARANTINE, SECOND_ORDER, record_of
from rendezvous.ledger.state.shared_rate_limit import EVERYWHERE
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.other_workers import iter_other_workers
from swarm.model import Actor, Status, TaskId, Transition
from swarm.wire.workers import SITE_FAILS, Stall, to_line

#: The actor name for automatic actions in the audit log.
POLICY = "policy"
#: The number of sites that a worker's owner is told about.
MAX_LISTED_SITES = 3

WORKERS_ON_HOST = Sql("""
    SELECT count(DISTINCT tasks.worker) FROM tasks JOIN lanes ON lanes.n = tasks.lane
    WHERE tasks.status = 'active' AND lanes.host = :host
""")
#: The active cool-offs and quarantines on a host.
RECORDS_OF_HOST = Sql("""
    SELECT worker, host, held_until, held_why, prefix, reports, careful, changed_at, quarantined_until, quarantined_by,
           quarantined_why, quarantines
    FROM records WHERE host = :host AND (held_until > :now OR quarantined_until > :now)
""")
_RECENTLY_HELD = Sql("""
    SELECT records.worker, workers.address, records.prefix FROM records JOIN workers ON workers.n = records.worker
    WHERE records.host = :host AND records.held_until > :since
""")
UPDATE_BUDGET = Sql("UPDATE workers SET budget = :budget, accepted = :accepted WHERE n = :n")


@attrs.frozen(kw_only=True)
class Report:
    """A worker's report that a host blocked or rate-limited it.

    Args:
        row: the task. Its failure has already been recorded.
        worker: the reporting worker.
        why: the failure's reason and message.
        retry_after_s: the delay that the host requested, according to the worker.
        is_retry: the task's previous attempt was blocked too.
    """

    row: TaskRow
    worker: WorkerRow
    why: str
    retry_after_s: float | None
    is_retry: bool = False


def requeue_held(
    tx: Transaction, worker: int, host: int, *, by: Actor, who: str | None, why: str
) -> tuple[TaskId, ...]:
    """Requeue a worker's tasks for one host without counting the attempts, and return their IDs.

    For a while, the tasks go neither to this worker nor to new workers, and workers with a clean record are preferred.
    """
    held = [row for row in tx.held(worker) if row.host == host]
    for row in held:
        row.lease_until = None
        row.passed_until = tx.now + REQUEUE_RESTRICTION_S
        tx.hosts.place(row, passed_over=row.requirements.passed_over | {worker}, from_quarantine=True)
        tx.transition(row, Transition.QUARANTINE, Status.PENDING, by, who=who, detail=why)
    return tuple(row.id for row in held)


def handle_block_report(tx: Transaction, report: Report) -> None:
    """Start a cool-off or quarantine for the worker, and hold the host after a rate limit or a confirmed block."""
    if not report.row.requirements.rules.depends_on_site:
        return
    row, worker, host = report.row, report.worker, report.row.host
    previous = tx.rule_cache.records(worker.n).get(host, CLEAN)
    record = record_block(
        previous,
        why=report.why,
        retry_after_s=report.retry_after_s,
        prefix=worker.prefix,
        granted_at=tx.now if row.granted_at is None else row.granted_at,
        from_quarantine=row.requirements.from_quarantine,
        now=tx.now,
        is_retry=report.is_retry,
    )
    if report.retry_after_s is not None:
        is_trusted = worker.ref.address in tx.rule_cache.trusted
        if is_trusted or _is_credible(tx, report):
            wait_s = shared_wait_s(record, retry_after_s=report.retry_after_s, is_trusted=is_trusted, now=tx.now)
            _obey_rate_limit(tx, report, wait_s=wait_s)
    rows = tx.db.rows(RECORDS_OF_HOST, host=host, now=tx.now)
    others = [record_of(columns) for columns in rows if columns[0] != worker.n]
    until = confirmed_until(record, others, now=tx.now)
    if until is not None and until > (tx.hosts.host(host).bucket.held_until or 0.0):
        reason = f"workers in different networks were blocked ({report.why})"
        tx.hosts.hold(row.host_name, for_s=until - tx.now, why=reason)
    if should_quarantine(record, now=tx.now):
        _quarantine(tx, worker, row, record, confirmed=until is not None)
        _flag_egress(tx, worker, row, others)
    else:
        tx.rule_cache.save_record(worker.n, host, record)


def _is_credible(tx: Transaction, report: Report) -> bool:
    """Check whether an untrusted worker's rate limit applies to the others.

    Its first report within the window does. Further ones need evidence, or it could hold the host indefinitely: the
    host must also have refused a worker in another network, or every other worker that could run the task.
    """
    worker = report.worker
    held = tx.db.rows(_RECENTLY_HELD, host=report.row.host, since=tx.now - WINDOW_S)
    if all(address != worker.ref.address for _, address, _ in held):
        return True
    if any(address != worker.ref.address and are_different_networks(net, worker.prefix) for _, address, net in held):
        return True
    refused = {worker.n} | {number for number, _, _ in held}
    return not any(iter_other_workers(tx, report.row.requirements, report.row.host, tried=refused))


def _obey_rate_limit(tx: Transaction, report: Report, *, wait_s: float) -> None:
    """Hold a host for all workers, and lower its rate once for all the requests that were in flight."""
    row, address = report.row, report.worker.ref.address
    bucket = tx.hosts.host(row.host).bucket
    held_until = bucket.held_until or 0.0
    if held_until <= (row.granted_at or tx.now):
        bucket = slow_down(bucket, wait_s=wait_s, now=tx.now)
    if held_until < tx.now + wait_s:
        bucket = attrs.evolve(bucket, held_until=tx.now + wait_s, held_why=f"{report.why}, says worker {address[:10]}")
    tx.hosts.write({row.host: bucket})


def clear_strikes(tx: Transaction, worker: WorkerRow, row: TaskRow) -> None:
    """Clear a worker's strikes on a host that has served it a page again."""
    record = tx.rule_cache.records(worker.n).get(row.host)
    if record is not None and has_recovered(record, granted_at=row.granted_at or tx.now):
        tx.rule_cache.save_record(worker.n, row.host, attrs.evolve(record, reports=()))


def _quarantine(tx: Transaction, worker: WorkerRow, row: TaskRow, record: HostRecord, *, confirmed: bool) -> None:
    """Quarantine a worker that has reached the strike limit.

    If another network confirms the block, the host's rate is reduced by this worker's share. An unconfirmed report does
    not slow down other workers.
    """
    for_s = quarantine_s(record.quarantines)
    reason = f"refused {len(record.reports)} times in a row ({record.held_why})"
    tx.next(QUARANTINE)
    if record.careful:
        tx.next(SECOND_ORDER)
    tx.write()
    if confirmed:
        ((busy,),) = tx.db.rows(WORKERS_ON_HOST, host=row.host)
        tx.hosts.throttle(row.host, share=share_left(busy), for_s=for_s)
    tx.rule_cache.save_record(
        worker.n, row.host, start_quarantine(record, for_s=for_s, by=None, why=reason, now=tx.now)
    )
    subject = f"{worker.ref.address}:{worker.ref.instance} on {row.host_name}"
    log_action(tx, who=POLICY, action="quarantined", subject=subject, why=reason)
    requeue_held(tx, worker.n, row.host, by=Actor.LEDGER, who=None, why=f"its worker is quarantined: {reason}")


def quarantine_worker(tx: Transaction, worker: int, host: int, *, for_s: float, by: str | None, why: str) -> bool:
    """Quarantine a worker because of its results. Return False if it already is."""
    record = tx.rule_cache.records(worker).get(host, CLEAN)
    if record.is_quarantined(tx.now):
        return False
    tx.rule_cache.save_record(worker, host, start_quarantine(record, for_s=for_s, by=by, why=to_line(why), now=tx.now))
    ref = tx.worker_by_number(worker).ref
    scope = tx.hosts.host(host).host
    where = "everywhere" if scope == EVERYWHERE else f"{'on' if by else 'from'} {scope}"
    log_action(tx, who=POLICY, action="quarantined", subject=f"{ref.address}:{ref.instance} {where}", why=why)
    return True


def list_own_exclusions(tx: Transaction, worker: int) -> tuple[Stall, ...]:
    """Describe to a worker's owner the sites on which other workers have done better."""
    stalls = (
        Stall(
            code=SITE_FAILS,
            message=to_line(f"this worker gets no pages of {tx.hosts.host(host).host}: {record.quarantined_why}"),
            hint="check this machine for a web filter, a sign-in portal, a proxy or a low limit, and read its log",
        )
        for host, record in tx.rule_cache.records(worker).items()
        if record.quarantined_by == POLICY and record.is_quarantined(tx.now)
    )
    return tuple(islice(stalls, MAX_LISTED_SITES))


def _flag_egress(tx: Transaction, worker: WorkerRow, row: TaskRow, others: list[HostRecord]) -> None:
    """Exclude a network from a host if several of its workers are quarantined there."""
    same_network = [
        other
        for other in others
        if other.is_quarantined(tx.now) and other.quarantined_by is None and other.prefix == worker.prefix
    ]
    if worker.prefix is None or len(same_network) + 1 < FLAGGED_AFTER:
        return
    reason = f"{len(same_network) + 1} of its workers are quarantined there"
    tx.rule_cache.flag(
        worker.prefix, row.host, until=max(other.quarantined_until or tx.now for other in same_network), why=reason
    )
    log_action(tx, who=POLICY, action="egress_flagged", subject=f"{worker.prefix} on {row.host_name}", why=reason)


# Claim budgets


def record_accepted_result(tx: Transaction, worker: WorkerRow) -> None:
    """Mark a worker as proven after an accepted result, and grow its claim budget when due."""
    is_first = not worker.accepted
    new_budget = worker.budget
    if tx.settings.newcomer_budget > 0 and (worker.budget or 0) < budget.MAX_BUDGET:
        current = worker.budget or tx.settings.newcomer_budget
        accepted = tx.fleet.accepted[worker.n] = tx.fleet.accepted.get(worker.n, 0) + 1
        if budget.grow_budget(current, accepted) != current:
            new_budget = budget.grow_budget(current, accepted)
            tx.fleet.accepted[worker.n] = 0
    if is_first or new_budget != worker.budget:
        worker.accepted, worker.budget = 1, new_budget
        _write_budget(tx, worker)


def record_lost_lease(tx: Transaction, number: int) -> None:
    """Halve a worker's claim budget after it lost leases, at most once per transaction."""
    if tx.settings.newcomer_budget <= 0 or number in tx.losers:
        return
    tx.losers.add(number)
    worker = tx.worker_by_number(number)
    worker.budget = budget.shrink_budget(worker.budget or tx.settings.newcomer_budget)
    tx.fleet.accepted[number] = 0
    _write_budget(tx, worker)


def _write_budget(tx: Transaction, worker: WorkerRow) -> None:
    tx.db.write(UPDATE_BUDGET, [{"budget": worker.budget, "accepted": worker.accepted, "n": worker.n}])
