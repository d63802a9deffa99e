"""Add schedules for recurring jobs."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from rendezvous.ledger.db.schema import Number

revision = "0022"
down_revision = "0021"


def upgrade() -> None:
    op.create_table(
        "schedules",
        sa.Column("n", Number, primary_key=True),
        sa.Column("id", sa.String(), nullable=False, unique=True),
        sa.Column("owner", sa.String(), nullable=False),
        sa.Column("name", sa.String(), nullable=False),
        sa.Column("cron", sa.String(), nullable=False),
        sa.Column("timezone", sa.String(), nullable=False),
        sa.Column("after_downtime", sa.String(), nullable=False),
        sa.Column("overlap", sa.String(), nullable=False),
        sa.Column("charged", sa.Integer(), nullable=False),
        sa.Column("created_at", sa.Double(), nullable=False),
        sa.Column("paused_at", sa.Double()),
        sa.Column("due_at", sa.Double()),
        sa.Column("wake_at", sa.Double()),
        sa.Column("job", Number),
        sa.Column("part", sa.Integer()),
        sa.Column("fault", sa.Text()),
        sa.Column("request", sa.Text()),
    )
    op.create_index("schedules_by_name", "schedules", ["owner", "name"], unique=True)
    is_due, is_failing = sa.text("wake_at IS NOT NULL"), sa.text("fault IS NOT NULL")
    op.create_index("schedules_due", "schedules", ["wake_at"], sqlite_where=is_due, postgresql_where=is_due)
    op.create_index("schedules_failing", "schedules", ["n"], sqlite_where=is_failing, postgresql_where=is_failing)
    op.create_table(
        "schedule_parts",
        sa.Column("schedule", Number, primary_key=True, autoincrement=False),
        sa.Column("part", sa.Integer(), primary_key=True, autoincrement=False),
        sa.Column("submission", sa.Text(), nullable=False),
        sqlite_with_rowid=False,
    )
    op.create_table(
        "schedule_runs",
        sa.Column("schedule", Number, primary_key=True, autoincrement=False),
        sa.Column("due_at", sa.Double(), primary_key=True),
        sa.Column("at", sa.Double(), nullable=False),
        sa.Column("job", Number),
        sa.Column("reason", sa.String()),
        sa.Column("detail", sa.Text()),
        sqlite_with_rowid=False,
    )
