"""Add job progress samples."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from rendezvous.ledger.db.schema import Number

revision = "0019"
down_revision = "0018"


def upgrade() -> None:
    op.create_table(
        "job_samples",
        sa.Column("job", Number, primary_key=True, autoincrement=False),
        sa.Column("n", Number, primary_key=True, autoincrement=False),
        sa.Column("at", sa.Double(), nullable=False),
        sa.Column("total", Number, nullable=False),
        sa.Column("ended", Number, nullable=False),
        sa.Column("failed", Number, nullable=False),
        sqlite_with_rowid=False,
    )
