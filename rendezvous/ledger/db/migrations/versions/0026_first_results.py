"""Add results that await confirmation by a second worker."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from rendezvous.ledger.db.schema import Number

revision = "0026"
down_revision = "0025"


def upgrade() -> None:
    op.create_table(
        "first_results",
        sa.Column("seq", Number, primary_key=True, autoincrement=False),
        sa.Column("fence", Number, primary_key=True, autoincrement=False),
        sa.Column("worker", Number, nullable=False),
        sa.Column("view", sa.Text(), nullable=False),
        sa.Column("at", sa.Double(), nullable=False),
        sqlite_with_rowid=False,
    )
