"""Pay every fetch of a compared page, and record the outcomes of comparisons."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from rendezvous.ledger.db.schema import Number

revision = "0036"
down_revision = "0035"


def upgrade() -> None:
    op.create_table(
        "held_payments",
        sa.Column("task", sa.String(), primary_key=True),
        sa.Column("fence", Number, primary_key=True, autoincrement=False),
        sa.Column("generation", sa.Integer(), nullable=False),
        sa.Column("worker", Number, nullable=False),
        sa.Column("payee", sa.String(), nullable=False),
        sa.Column("result", sa.String()),
        sqlite_with_rowid=False,
    )
    op.create_table(
        "comparisons",
        sa.Column("fence", Number, primary_key=True, autoincrement=False),
        sa.Column("job", Number, nullable=False),
        sa.Column("host", Number, nullable=False),
        sa.Column("worker", Number, nullable=False),
        sa.Column("is_first", sa.Integer(), nullable=False),
        sa.Column("is_misread", sa.Integer(), nullable=False),
        sa.Column("at", sa.Double(), nullable=False),
        sa.Column("verdict", sa.String()),
        sa.Column("decided_at", sa.Double()),
    )
    op.create_index("comparisons_of_worker", "comparisons", ["worker", "fence"])
    op.create_index("comparisons_by_age", "comparisons", ["at"])
