"""Replace the turns by estimated time with the cores that jobs hold, and record run times."""

from __future__ import annotations

import json

import sqlalchemy as sa
from alembic import op

from rendezvous.ledger.db.schema import Number

revision = "0054"
down_revision = "0053"


def upgrade() -> None:
    for table, column in (("jobs", "task_s"), ("jobs", "prepaid_s"), ("requesters", "front_s")):
        op.drop_column(table, column)
    op.add_column("requesters", sa.Column("max_cores", sa.Integer()))
    op.add_column("tasks", sa.Column("ran_s", sa.Double()))
    op.create_table(
        "holdings",
        *(sa.Column(name, Number, primary_key=True) for name in ("worker", "job", "is_call")),
        *(sa.Column(name, sa.Integer(), nullable=False) for name in ("cores", "leased")),
        *(
            sa.Column(name, sa.Double(), nullable=False)
            for name in ("since", "first_s", "start_s", "call_s", "waited_s")
        ),
        sqlite_with_rowid=False,
    )
    op.create_table(
        "core_usage",
        sa.Column("day", sa.Integer(), primary_key=True),
        sa.Column("owner", sa.String(), primary_key=True),
        sa.Column("worker", Number, primary_key=True),
        sa.Column("used_s", sa.Double(), nullable=False),
        sqlite_with_rowid=False,
    )
    _count_running_tasks()


def _count_running_tasks() -> None:
    running = """
        SELECT worker, lanes.job, demands.key, count(*), max(granted_at) FROM tasks JOIN lanes ON lanes.n = lane
        JOIN demands ON demands.n = demand WHERE status = 'active' AND lanes.job <> 0 GROUP BY 1, 2, 3
    """
    insert = """
        INSERT INTO holdings VALUES (:worker, :job, :is_call, :cores, :cores, :since, 0, 0, 0, 0)
        ON CONFLICT (worker, job, is_call)
        DO UPDATE SET cores = holdings.cores + :cores, leased = holdings.cores + :cores
    """
    for worker, job, key, tasks, since in op.get_bind().execute(sa.text(running)).all():
        needs = json.loads(key)
        values = {"worker": worker, "job": job, "is_call": int(needs["kind"].startswith("fn.")), "since": since}
        op.get_bind().execute(sa.text(insert), values | {"cores": tasks * needs.get("resources", {}).get("cores", 1)})
