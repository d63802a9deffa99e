"""Add schedule outputs and their deliveries, and mark the jobs that schedules started."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from rendezvous.ledger.db.schema import Number

revision = "0035"
down_revision = "0034"

#: A manual run is due at the moment that it starts.
BACKFILL = "UPDATE jobs SET is_scheduled = 1 WHERE n IN (SELECT job FROM schedule_runs WHERE due_at <> at)"


def upgrade() -> None:
    op.add_column("jobs", sa.Column("is_scheduled", sa.Integer()))
    op.execute(BACKFILL)
    op.add_column("schedules", sa.Column("output", sa.Text()))
    op.create_table(
        "deliveries",
        sa.Column("job", Number, primary_key=True, autoincrement=False),
        sa.Column("schedule", Number, nullable=False),
        sa.Column("due_at", sa.Double(), nullable=False),
        sa.Column("output", sa.Text(), nullable=False),
        sa.Column("series", sa.String(), nullable=False),
        sa.Column("number", sa.Integer(), nullable=False),
        sa.Column("state", sa.String(), nullable=False),
        sa.Column("is_forced", sa.Integer(), nullable=False),
        sa.Column("is_truncated", sa.Integer(), nullable=False),
        sa.Column("failures", sa.Integer(), nullable=False),
        sa.Column("wake_at", sa.Double()),
        sa.Column("lease", sa.String()),
        sa.Column("lease_until", sa.Double(), nullable=False),
        sa.Column("written", Number),
        sa.Column("detail", sa.Text()),
        sa.Column("error", sa.Text()),
    )
    op.create_index("deliveries_of_schedule", "deliveries", ["schedule", "job"])
    op.create_index("deliveries_by_series", "deliveries", ["series", "number"])
    is_open = sa.text("wake_at IS NOT NULL")
    op.create_index(
        "deliveries_open", "deliveries", ["schedule", "job"], sqlite_where=is_open, postgresql_where=is_open
    )
