"""Keep daily totals of each worker's accepted tasks, starting with those that the ledger still has."""

from __future__ import annotations

import json
import zlib
from collections import defaultdict
from collections.abc import Iterator
from typing import Any

import sqlalchemy as sa
from alembic import op

from rendezvous.ledger.db.schema import Number

revision = "0055"
down_revision = "0054"


def upgrade() -> None:
    op.add_column("workers", sa.Column("credit_name", sa.String()))
    op.create_table("hidden_names", sa.Column("name", sa.String(), primary_key=True), sqlite_with_rowid=False)
    table = op.create_table(
        "credits",
        sa.Column("worker", Number, primary_key=True),
        sa.Column("day", sa.Integer(), primary_key=True),
        sa.Column("tasks", Number, nullable=False),
        sa.Column("time_s", sa.Double(), nullable=False),
        sqlite_with_rowid=False,
    )
    tasks: dict[tuple[int, int], int] = defaultdict(int)
    times: dict[tuple[int, int], float] = defaultdict(float)
    for worker, finished_at, time_s in _iter_completed():
        key = worker, int(finished_at // 86_400)
        tasks[key] += 1
        times[key] += max(0.0, time_s)
    op.bulk_insert(
        table, [{"worker": key[0], "day": key[1], "tasks": tasks[key], "time_s": times[key]} for key in tasks]
    )


def _iter_completed() -> Iterator[tuple[int, float, float]]:
    """Yield each completed task's worker, end and duration. An imported task has no worker."""
    yield from _stream("""
        SELECT worker, finished_at, coalesce(ran_s, finished_at - granted_at, 0) FROM tasks
        WHERE status = 'completed' AND worker IS NOT NULL
    """)
    workers = {(address, instance): n for n, address, instance in _stream("SELECT n, address, instance FROM workers")}
    for (record,) in _stream("SELECT record FROM archive WHERE status = 'completed'"):
        task = json.loads(zlib.decompress(record))["task"]
        if (worker := workers.get((task["address"], task["instance"]))) is not None:
            finished_at = task["finished_at"]
            yield worker, finished_at, finished_at - (task.get("granted_at") or finished_at)


def _stream(query: str) -> Iterator[Any]:
    yield from op.get_bind().execute(sa.text(query), execution_options={"yield_per": 1000})
