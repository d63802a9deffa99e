"""Add the heartbeats of open jobs, and the space that a paused job waits for."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from rendezvous.ledger.db.schema import Number

revision = "0053"
down_revision = "0052"


def upgrade() -> None:
    op.add_column("jobs", sa.Column("is_drop_in", sa.Integer()))
    op.add_column("jobs", sa.Column("seen_at", sa.Double()))
    op.add_column("jobs", sa.Column("interrupted_at", sa.Double()))
    op.add_column("jobs", sa.Column("awaited_bytes", Number))
