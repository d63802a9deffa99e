"""Add per-job cookie jars."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from rendezvous.ledger.db.schema import Number

revision = "0029"
down_revision = "0028"


def upgrade() -> None:
    op.create_table(
        "job_cookies",
        sa.Column("job", Number, primary_key=True, autoincrement=False),
        sa.Column("digest", sa.String(), primary_key=True),
        sa.Column("domain", sa.String(), primary_key=True),
        sa.Column("cookies", sa.Text(), nullable=False),
        sa.Column("saved_at", sa.Double(), nullable=False),
    )
