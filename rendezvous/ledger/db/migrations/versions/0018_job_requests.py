"""Add per-job request options."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from rendezvous.ledger.db.schema import Number

revision = "0018"
down_revision = "0017"


def upgrade() -> None:
    op.create_table(
        "job_requests",
        sa.Column("job", Number, primary_key=True, autoincrement=False),
        sa.Column("digest", sa.String(), primary_key=True),
        sa.Column("options", sa.Text(), nullable=False),
        sqlite_with_rowid=False,
    )
