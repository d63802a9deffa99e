"""Add job deletion, and each job's size and time of last change."""

from __future__ import annotations

import time

import sqlalchemy as sa
from alembic import op

from rendezvous.ledger.db.schema import Number

revision = "0031"
down_revision = "0030"

BACKFILL = """
    UPDATE job_counts SET (result_bytes, changed_at) = (
        SELECT coalesce(sum(tasks.result_bytes), 0), max(coalesce(finished_at, created_at)) FROM tasks
        WHERE tasks.job = job_counts.job AND tasks.status = job_counts.status)
"""
#: SQL cannot read archive records. Their size stays unknown, and their retention period starts now.
BACKFILL_ARCHIVED = """
    UPDATE job_counts SET result_bytes = NULL, changed_at = :now
    WHERE EXISTS (SELECT 1 FROM archive WHERE archive.job = job_counts.job)
"""


def upgrade() -> None:
    op.add_column("job_counts", sa.Column("result_bytes", Number))
    op.add_column("job_counts", sa.Column("changed_at", sa.Double()))
    op.execute(BACKFILL)
    op.execute(sa.text(BACKFILL_ARCHIVED).bindparams(now=time.time()))
    aliases = sa.text("reason IS NULL")
    op.create_index("crawl_aliases", "crawl_names", ["job"], sqlite_where=aliases, postgresql_where=aliases)
    op.create_table(
        "deleted_jobs",
        sa.Column("n", Number, primary_key=True, autoincrement=False),
        sa.Column("id", sa.String(), nullable=False),
        sa.Column("owner", sa.String(), nullable=False),
        sa.Column("created_at", sa.Double(), nullable=False),
        sa.Column("finished_at", sa.Double(), nullable=False),
    )
