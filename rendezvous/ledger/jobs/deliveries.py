"""Ledger operations for writing scheduled runs to their outputs.

A delivery is recorded in the transaction that starts its run, and stays open until it has a final state. A root works
on it under a lease, so that no two roots write at once and another takes over after a crash. Writing is idempotent, so
repeating an attempt that was not recorded does no harm. Runs that share a file or table are written in order.
"""

from __future__ import annotations

from datetime import datetime
from typing import Final

import msgspec

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.base import Operation, Value
from rendezvous.ledger.state.transaction import Transaction
from swarm.model import JobId, Refusal, RefusalCode
from swarm.protocol.deliveries import DeliveryState, DeliveryView, ScheduleOutput, expand_placeholders, has_placeholders
from swarm.wire import decode, encode

LEASE_S: Final = 30.0
#: The delay after a failure doubles from the first value up to the second.
FIRST_RETRY_S: Final = 5.0
MAX_RETRY_S: Final = 900.0

#: The open deliveries whose run has finished, and which wait neither for a retry nor for another write to their output.
READY: Final = """
    FROM deliveries JOIN schedules ON schedules.n = deliveries.schedule LEFT JOIN jobs ON jobs.n = deliveries.job
    WHERE deliveries.wake_at <= :now AND (schedules.job <> deliveries.job OR schedules.part IS NULL)
        AND NOT EXISTS (
            SELECT 1 FROM job_counts WHERE job_counts.job = deliveries.job AND tasks > 0
                AND status IN ('pending', 'waiting', 'active'))
        AND NOT EXISTS (SELECT 1 FROM crawls WHERE crawls.job = deliveries.job AND asked_to IS NOT NULL)
        AND NOT EXISTS (
            SELECT 1 FROM deliveries AS other
            WHERE other.schedule = deliveries.schedule AND other.wake_at IS NOT NULL
                AND other.output = deliveries.output
                AND (other.lease_until > :now OR other.job < deliveries.job AND other.state = 'failed'))
"""
FIND_READY: Final = Sql(f"""
    SELECT jobs.id, schedules.owner, schedules.name, deliveries.output, is_forced, is_truncated, EXISTS (
        SELECT 1 FROM deliveries AS later WHERE later.schedule = deliveries.schedule AND later.job > deliveries.job
            AND later.output = deliveries.output AND later.written IS NOT NULL)
    {READY} AND deliveries.job = :job
""")  # noqa: S608 -- interpolates only a constant
TAKE_LEASE: Final = Sql("UPDATE deliveries SET lease = :lease, lease_until = :until WHERE job = :job")
RENEW_LEASE: Final = Sql("UPDATE deliveries SET lease_until = :until WHERE job = :job AND lease = :lease")
FAILURES: Final = Sql("SELECT failures FROM deliveries WHERE job = :job AND lease = :lease")
FINISH: Final = Sql("""
    UPDATE deliveries SET state = :state, written = :written, detail = :detail, error = :error, failures = :failures,
        wake_at = :wake_at, lease = NULL, lease_until = 0
    WHERE job = :job
""")
SCHEDULE: Final = Sql("SELECT name, output, timezone, job FROM schedules WHERE n = :schedule")
RUN: Final = Sql("""
    SELECT job, due_at FROM schedule_runs JOIN jobs ON jobs.n = schedule_runs.job
    WHERE schedule = :schedule AND (jobs.id = :id OR jobs.n = :latest)
""")
NUMBER: Final = Sql("""
    SELECT coalesce(
        (SELECT number FROM deliveries WHERE job = :job AND series = :series),
        (SELECT max(number) + 1 FROM deliveries WHERE series = :series), 1)
""")
#: Reopening a delivery revokes its lease. The next attempt waits until the lease would have expired.
OPEN: Final = Sql("""
    INSERT INTO deliveries (job, schedule, due_at, output, series, number, state, is_forced, is_truncated, failures,
        wake_at, lease_until)
    VALUES (:job, :schedule, :due_at, :output, :series, :number, 'pending', :is_forced, 0, 0, :now, 0)
    ON CONFLICT (job) DO UPDATE SET output = excluded.output, series = excluded.series, number = excluded.number,
        state = 'pending', is_forced = excluded.is_forced, failures = 0, wake_at = excluded.wake_at, lease = NULL,
        detail = NULL, error = NULL
""")
LIST_OPEN: Final = Sql(
    "SELECT job, due_at FROM deliveries WHERE schedule = :schedule AND wake_at IS NOT NULL ORDER BY job"
)
DELETE_OPEN: Final = Sql("DELETE FROM deliveries WHERE schedule = :schedule AND wake_at IS NOT NULL")
DELETE_OLD: Final = Sql("""
    DELETE FROM deliveries
    WHERE schedule IN (SELECT value FROM json_each(:ns) AS j) AND wake_at IS NULL AND due_at < :before
""")
#: A deleted schedule's deliveries are kept for a while, so that a new schedule does not reuse their file names.
DELETE_ORPHANS: Final = Sql(
    "DELETE FROM deliveries WHERE due_at < :before AND schedule NOT IN (SELECT n FROM schedules)"
)
MARK_TRUNCATED: Final = Sql("UPDATE deliveries SET is_truncated = 1 WHERE job = :job")


class Delivery(Value, frozen=True, kw_only=True):
    """A finished run that a root has claimed for writing."""

    #: None if the job was deleted.
    job: JobId | None
    owner: str
    schedule: str
    output: ScheduleOutput
    is_forced: bool
    #: Some of the run's tasks were never submitted.
    is_truncated: bool
    #: A later run has already been written to the same file or table.
    is_superseded: bool


class ClaimDelivery(Operation[Delivery | None], frozen=True, kw_only=True):
    """An operation that leases a delivery. It returns None if the delivery is not ready or another root has it."""

    job: int
    #: A random string that identifies this attempt.
    lease: str


class RenewDelivery(Operation[bool], frozen=True, kw_only=True):
    """An operation that extends a lease. It returns False if the lease was lost."""

    job: int
    lease: str


class FinishDelivery(Operation[None], frozen=True, kw_only=True):
    """An operation that records the outcome of an attempt, unless its lease was lost."""

    job: int
    lease: str
    outcome: DeliveryView


class Redeliver(Operation[Refusal | None], frozen=True, kw_only=True):
    """An operation that queues a run for writing to its schedule's current output."""

    schedule: int
    #: None for the latest run.
    job: JobId | None
    force: bool


def open_delivery(tx: Transaction, schedule: int, job: int, due_at: float, *, force: bool = False) -> None:
    """Queue a run of a schedule that has an output, and choose its file name."""
    from zoneinfo import ZoneInfo

    ((_, stored, timezone, _),) = tx.db.rows(SCHEDULE, schedule=schedule)
    output, due = decode(stored, ScheduleOutput), datetime.fromtimestamp(due_at, ZoneInfo(timezone))
    series = expand_placeholders(output.location, due)
    number = tx.db.rows(NUMBER, job=job, series=series)[0][0] if has_placeholders(output.location) else 1
    output = msgspec.structs.replace(output, location=expand_placeholders(output.location, due, number))
    row = {"job": job, "schedule": schedule, "due_at": due_at, "series": series, "number": number}
    tx.db.run(OPEN, **row, output=encode(output).decode(), is_forced=int(force), now=tx.now)


def redirect_open_deliveries(tx: Transaction, schedule: int) -> None:
    """Send a schedule's undelivered runs to its new output."""
    for job, due_at in tx.db.rows(LIST_OPEN, schedule=schedule):
        open_delivery(tx, schedule, job, due_at)


def redeliver(tx: Transaction, op: Redeliver) -> Refusal | None:
    schedules = tx.db.rows(SCHEDULE, schedule=op.schedule)
    if not schedules:
        return Refusal(RefusalCode.NOT_FOUND, "the schedule no longer exists")
    ((name, output, _, latest),) = schedules
    if output is None:
        return Refusal(RefusalCode.WRONG_STATUS, f"{name} has no output; set one with: swarm schedule change {name} -o")
    runs = tx.db.rows(RUN, schedule=op.schedule, id=op.job or "", latest=0 if op.job else latest or 0)
    if not runs:
        return Refusal(RefusalCode.NOT_FOUND, f"{op.job} is not a run of {name}" if op.job else f"{name} has not run")
    open_delivery(tx, op.schedule, *runs[0], force=op.force)
    return None


def claim(tx: Transaction, op: ClaimDelivery) -> Delivery | None:
    for job, owner, name, output, is_forced, is_truncated, has_later in tx.db.rows(FIND_READY, job=op.job, now=tx.now):
        tx.db.run(TAKE_LEASE, job=op.job, lease=op.lease, until=tx.now + LEASE_S)
        return Delivery(
            job=job,
            owner=owner,
            schedule=name,
            output=decode(output, ScheduleOutput),
            is_forced=bool(is_forced),
            is_truncated=bool(is_truncated),
            is_superseded=bool(has_later),
        )
    return None


def renew(tx: Transaction, op: RenewDelivery) -> bool:
    return tx.db.run(RENEW_LEASE, job=op.job, lease=op.lease, until=tx.now + LEASE_S) > 0


def finish(tx: Transaction, op: FinishDelivery) -> None:
    outcome = op.outcome
    for (failures,) in tx.db.rows(FAILURES, job=op.job, lease=op.lease):
        has_failed = outcome.state is DeliveryState.FAILED
        tx.db.run(
            FINISH,
            job=op.job,
            state=outcome.state.value,
            written=outcome.rows,
            detail=outcome.detail,
            error=outcome.error,
            failures=failures + has_failed,
            wake_at=tx.now + min(FIRST_RETRY_S * 2 ** min(failures, 30), MAX_RETRY_S) if has_failed else None,
        )
