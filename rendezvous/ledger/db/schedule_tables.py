"""The tables of schedules: what is submitted when, and what became of the last runs."""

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
    #: 1 where rewards are charged to the owner's allowance.
    Column("charged", Integer, nullable=False),
    Column("created_at", Double, nullable=False),
    Column("paused_at", Double),
    #: When the next run is due; NULL where none is.
    Column("due_at", Double),
    #: When to look at it: then, or later where it waits, or at once while a run has parts that aren't submitted.
    Column("wake_at", Double),
    #: The number of the last run's job, and the next part of it; NULL once all are submitted.
    Column("job", Number),
    Column("part", Integer),
    #: Why the last run couldn't be started; NULL where it could.
    Column("fault", Text),
    #: What the requests carry (``requests``): the digest and ``swarm.wire.RequestOptions``, encrypted.
    Column("request", Text),
    Index("schedules_by_name", "owner", "name", unique=True),
)
partial("schedules_due", schedules.c.wake_at, where="wake_at IS NOT NULL")
partial("schedules_failing", schedules.c.n, where="fault IS NOT NULL")

schedule_parts = Table(
    "schedule_parts",
    metadata,
    Column("schedule", Number, primary_key=True, autoincrement=False),
    Column("part", Integer, primary_key=True, autoincrement=False),
    #: ``swarm.wire.Submission`` as JSON, without what the requests carry.
    Column("submission", Text, nullable=False),
    sqlite_with_rowid=False,
)

#: The key is what a run is: a moment at which the schedule was due comes once.
schedule_runs = Table(
    "schedule_runs",
    metadata,
    Column("schedule", Number, primary_key=True, autoincrement=False),
    Column("due_at", Double, primary_key=True),
    Column("at", Double, nullable=False),
    #: Its number; NULL where there is none.
    Column("job", Number),
    Column("reason", String),
    Column("detail", Text),
    sqlite_with_rowid=False,
)
