"""Record the segments of the ledger's history, and the cause of a recovery."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from rendezvous.ledger.db.schema import Number

revision = "0043"
down_revision = "0042"


def upgrade() -> None:
    op.create_table(
        "segments",
        sa.Column("n", Number, primary_key=True, autoincrement=False),
        sa.Column("token", Number, nullable=False),
        sa.Column("last_position", Number, nullable=False),
        sa.Column("active_at", sa.Double(), nullable=False),
    )
    op.add_column("recovery", sa.Column("cause", sa.String()))
    op.add_column("recovery", sa.Column("collateral", sa.String()))
    # The ID is fixed, so that a copy from before this migration still counts as the same ledger.
    op.execute("INSERT INTO counters (name, value) VALUES ('origin', 1)")
