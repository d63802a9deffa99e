"""What is held against workers on hosts, and what becomes of the work that they held; and how much each may hold.

The rules are ``rendezvous.policy.quarantine``, ``egress`` and ``budget``; here they meet the tables.
"""

from __future__ import annotations

import attrs

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.rows import TaskRow, WorkerRow
from rendezvous.ledger.state.audit_log import note
from rendezvous.ledger.state.rules import QUARANTINE, SECOND_ORDER, record_of
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.policy import budget
from rendezvous.policy.egress import FLAGGED_AFTER
from rendezvous.policy.quarantine import (
    CAREFUL_S,
    CLEAN,
    Record,
    agreed_until,
    has_recovered,
    is_due,
    quarantine_s,
    quarantined,
    reported,
    share_left,
)
from rendezvous.policy.rate_limit import SLOWDOWN_S, slow_down
from swarm.model import Actor, Move, Status, TaskId

__all__ = ["Report", "note_accepted", "note_lost", "requeue_held", "take_report"]

#: Who the log names for what the count did.
POLICY = "policy"
#: An idle worker polls this often. It would oversleep a shorter wait, unless the host's reopening wakes it.
_HEARTBEAT_S = 10.0

WORKERS_ON_HOST = Sql("""
    SELECT count(DISTINCT tasks.worker) FROM tasks JOIN lanes ON lanes.n = tasks.lane
    WHERE tasks.status = 'active' AND lanes.host = :host
""")
#: What holds now on a host.
RECORDS_OF_HOST = Sql("""
    SELECT worker, host, held_until, held_why, prefix, reports, careful, changed_at, quarantined_until, quarantined_by,
           quarantined_why, quarantines
    FROM records WHERE host = :host AND (held_until > :now OR quarantined_until > :now)
""")
UPDATE_BUDGET = Sql("UPDATE workers SET budget = :budget, accepted = :accepted WHERE n = :n")


@attrs.frozen(kw_only=True)
class Report:
    """A worker says that a host turned it away.

    Args:
        row: the task, which has ended as failed by now.
        worker: who says so.
        why: its reason and details.
        retry_after_s: what it says that the host asked for, seconds.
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
    """Take what a worker holds of a host away from it; the attempts aren't counted.

    For a while it goes to no newcomer and not to this worker again, and by preference to a clean record.

    Returns:
        The tasks that went back.
    """
    held = [row for row in tx.held(worker) if row.host == host]
    for row in held:
        row.lease_until = None
        row.passed_until = tx.now + CAREFUL_S
        tx.hosts.place(row, passed_over=row.demand.passed_over | {worker}, careful=True)
        tx.move(row, Move.QUARANTINE, Status.PENDING, by, who=who, detail=why)
    return tuple(row.id for row in held)


def take_report(tx: Transaction, report: Report) -> None:
    """The worker waits there; others do where one of another network agrees."""
    row, worker, host = report.row, report.worker, report.row.host
    previous = tx.book.records(worker.n).get(host, CLEAN)
    record = reported(
        previous,
        why=report.why,
        retry_after_s=report.retry_after_s,
        prefix=worker.prefix,
        granted_at=tx.now if row.granted_at is None else row.granted_at,
        careful=row.demand.careful,
        now=tx.now,
        is_retry=report.is_retry,
    )
    found = tx.db.rows(RECORDS_OF_HOST, host=host, now=tx.now)
    others = [record_of(columns) for columns in found if columns[0] != worker.n]
    until = agreed_until(record, others, now=tx.now)
    if until is not None and until > (tx.hosts.host(host).bucket.held_until or 0.0):
        said = f"workers of different networks were turned away ({report.why})"
        tx.hosts.hold(row.host_name, for_s=until - tx.now, why=said)
    if is_due(record, now=tx.now):
        _quarantine(tx, worker, row, record, agreed=until is not None)
        _flag_egress(tx, worker, row, others)
    else:
        tx.book.keep_record(worker.n, host, record)
    is_new_rate_limit = report.retry_after_s is not None and not previous.is_held(row.granted_at or tx.now)
    if is_new_rate_limit and (until is not None or _is_unanimous(tx, row)):
        _slow_host(tx, report, wait_s=(record.held_until or tx.now) - tx.now)


def _is_unanimous(tx: Transaction, row: TaskRow) -> bool:
    """Check whether the host has recently limited every live worker that could run the task."""
    workers = tx.workers(tx.fleet.who_meet(row.demand, now=tx.now))
    return all(tx.book.record(worker.n, row.host).is_held(tx.now - SLOWDOWN_S) for worker in workers)


def _slow_host(tx: Transaction, report: Report, *, wait_s: float) -> None:
    bucket = slow_down(tx.hosts.host(report.row.host).bucket, wait_s=wait_s, now=tx.now)
    if wait_s < _HEARTBEAT_S and tx.now + wait_s > (bucket.held_until or 0.0):
        bucket = attrs.evolve(bucket, held_until=tx.now + wait_s, held_why=report.why)
    tx.hosts.write({report.row.host: bucket})


def clear_strikes(tx: Transaction, worker: WorkerRow, row: TaskRow) -> None:
    """Clear a worker's strikes on a host that has served it a page again."""
    record = tx.book.records(worker.n).get(row.host)
    if record is not None and has_recovered(record, granted_at=row.granted_at or tx.now):
        tx.book.keep_record(worker.n, row.host, attrs.evolve(record, reports=()))


def _quarantine(tx: Transaction, worker: WorkerRow, row: TaskRow, record: Record, *, agreed: bool) -> None:
    """The count says so.

    Where another network agrees, nobody takes over what the worker asked of the host. Else it is the word of one
    worker, which slows nobody else.
    """
    for_s = quarantine_s(record.quarantines)
    why = f"refused {len(record.reports)} times in a row ({record.held_why})"
    tx.next(QUARANTINE)
    if record.careful:
        tx.next(SECOND_ORDER)
    tx.write()
    if agreed:
        ((busy,),) = tx.db.rows(WORKERS_ON_HOST, host=row.host)
        tx.hosts.ease(row.host, share=share_left(busy), for_s=for_s)
    tx.book.keep_record(worker.n, row.host, quarantined(record, for_s=for_s, by=None, why=why, now=tx.now))
    subject = f"{worker.ref.address}:{worker.ref.instance} on {row.host_name}"
    note(tx, who=POLICY, done="quarantined", subject=subject, why=why)
    requeue_held(tx, worker.n, row.host, by=Actor.LEDGER, who=None, why=f"its worker is in quarantine: {why}")


def _flag_egress(tx: Transaction, worker: WorkerRow, row: TaskRow, others: list[Record]) -> None:
    """Where several workers of one network are in quarantine, it is the network."""
    same = [
        other
        for other in others
        if other.is_quarantined(tx.now) and other.quarantined_by is None and other.prefix == worker.prefix
    ]
    if worker.prefix is None or len(same) + 1 < FLAGGED_AFTER:
        return
    why = f"{len(same) + 1} workers of it are in quarantine there"
    tx.book.flag(worker.prefix, row.host, until=max(other.quarantined_until or tx.now for other in same), why=why)
    note(tx, who=POLICY, done="egress_flagged", subject=f"{worker.prefix} on {row.host_name}", why=why)


# ── claim budgets ─────────────────────────────────────────────────────────────────────────────────────────────────


def note_accepted(tx: Transaction, worker: WorkerRow) -> None:
    """A worker's work was accepted: it isn't brand-new any more, and in time may hold more."""
    first = not worker.accepted
    grown = worker.budget
    if tx.settings.newcomer_budget > 0 and (worker.budget or 0) < budget.MOST:
        held = worker.budget or tx.settings.newcomer_budget
        accepted = tx.fleet.accepted[worker.n] = tx.fleet.accepted.get(worker.n, 0) + 1
        if budget.grown(held, accepted) != held:
            grown = budget.grown(held, accepted)
            tx.fleet.accepted[worker.n] = 0
    if first or grown != worker.budget:
        worker.accepted, worker.budget = 1, grown
        _write_budget(tx, worker)


def note_lost(tx: Transaction, number: int) -> None:
    """Leases of a worker ran out: it may hold less. Those that ran out together count once."""
    if tx.settings.newcomer_budget <= 0 or number in tx.losers:
        return
    tx.losers.add(number)
    worker = tx.worker_by_number(number)
    worker.budget = budget.shrunk(worker.budget or tx.settings.newcomer_budget)
    tx.fleet.accepted[number] = 0
    _write_budget(tx, worker)


def _write_budget(tx: Transaction, worker: WorkerRow) -> None:
    tx.db.write(UPDATE_BUDGET, [{"budget": worker.budget, "accepted": worker.accepted, "n": worker.n}])
