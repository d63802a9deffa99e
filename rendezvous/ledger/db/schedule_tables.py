"""Tables for schedules, their submissions, their recent runs and the deliveries of those runs."""

from __future__ import annotations

from sqlalchemy import (
    Column,
    Double,
    Index,
    Integer,
    String,
    Table,
    Text,
)

from rendezvous.ledger.db.schema import Number, metadata, partial

schedules = Table(
    "schedules",
    metadata,
    Column("n", Number, primary_key=True),
    Column("id", String, nullable=False, unique=True),
    Column("owner", String, nullable=False),
    Column("name", String, nullable=False),
    Column("cron", String, nullable=False),
    Column("timezone", String, nullable=False),
    Column("after_downtime", String, nullable=False),
    Column("overlap", String, nullable=False),
    Column("created_at", Double, nullable=False),
    Column("paused_at", Double),
    #: The time of the next run, if any.
    Column("due_at", Double),
    #: The time of the next check: ``due_at``, later if the run is waiting, or now while parts remain to be submitted.
    Column("wake_at", Double),
    #: The last run's job number, and its next part (NULL once all parts are submitted).
    Column("job", Number),
    Column("part", Integer),
    #: The error that prevented the last run from starting, if any.
    Column("fault", Text),
    #: The digest and the encrypted ``swarm.wire.RequestOptions``.
    Column("request", Text),
    #: ``swarm.protocol.deliveries.ScheduleOutput`` as JSON.
    Column("output", Text),
    Index("schedules_by_name", "owner", "name", unique=True),
)
partial("schedules_due", schedules.c.wake_at, where="wake_at IS NOT NULL")
partial("schedules_failing", schedules.c.n, where="fault IS NOT NULL")

schedule_parts = Table(
    "schedule_parts",
    metadata,
    Column("schedule", Number, primary_key=True, autoincrement=False),
    Column("part", Integer, primary_key=True, autoincrement=False),
    #: ``swarm.wire.Submission`` as JSON, without the request options.
    Column("submission", Text, nullable=False),
    sqlite_with_rowid=False,
)

#: The primary key ensures at most one run per due time.
schedule_runs = Table(
    "schedule_runs",
    metadata,
    Column("schedule", Number, primary_key=True, autoincrement=False),
    Column("due_at", Double, primary_key=True),
    Column("at", Double, nullable=False),
    #: The job's number, or NULL if no job was created.
    Column("job", Number),
    Column("reason", String),
    Column("detail", Text),
    sqlite_with_rowid=False,
)

deliveries = Table(
    "deliveries",
    metadata,
    Column("job", Number, primary_key=True, autoincrement=False),
    Column("schedule", Number, nullable=False),
    Column("due_at", Double, nullable=False),
    #: The schedule's output, with its placeholders expanded.
    Column("output", Text, nullable=False),
    #: The location without a number, and the number that distinguishes this run from others with that location.
    Column("series", String, nullable=False),
    Column("number", Integer, nullable=False),
    Column("state", String, nullable=False),
    Column("is_forced", Integer, nullable=False),
    #: 1 if some parts of the run were never submitted.
    Column("is_truncated", Integer, nullable=False),
    Column("failures", Integer, nullable=False),
    #: The earliest time of the next attempt, or NULL once the state is final.
    Column("wake_at", Double),
    Column("lease", String),
    Column("lease_until", Double, nullable=False),
    #: The number of rows written.
    Column("written", Number),
    Column("detail", Text),
    #: An error that only operators may see.
    Column("error", Text),
    Index("deliveries_of_schedule", "schedule", "job"),
    Index("deliveries_by_series", "series", "number"),
)
partial("deliveries_open", deliveries.c.schedule, deliveries.c.job, where="wake_at IS NOT NULL")
