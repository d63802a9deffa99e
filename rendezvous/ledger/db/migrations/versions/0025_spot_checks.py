"""Add spot checks and their outcomes."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from rendezvous.ledger.db.schema import Number

revision = "0025"
down_revision = "0024"


def upgrade() -> None:
    op.add_column("jobs", sa.Column("acceptance", sa.String()))
    op.add_column("workers", sa.Column("found_right", sa.Integer()))
    op.create_table(
        "refutations",
        sa.Column("worker", Number, primary_key=True, autoincrement=False),
        sa.Column("seq", Number, primary_key=True, autoincrement=False),
        sa.Column("fence", Number, primary_key=True, autoincrement=False),
        sa.Column("at", sa.Double(), nullable=False),
        sa.Column("why", sa.Text(), nullable=False),
        sqlite_with_rowid=False,
    )
