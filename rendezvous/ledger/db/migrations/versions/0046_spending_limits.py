"""Replace the holds on paid tasks with the limits that the scheduler counts down.

The sender sets the limits before the next paid task is granted, and requeues the tasks that a hold had set aside.
"""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from rendezvous.ledger.db.schema import Number

revision = "0046"
down_revision = "0045"


def upgrade() -> None:
    op.drop_table("funding_holds")
    op.execute("DELETE FROM counters WHERE name = 'funding_holds'")
    op.create_table(
        "spending_limits",
        sa.Column("name", sa.String(), primary_key=True),
        sa.Column("total_wei", sa.String(), nullable=False),
        sa.Column("reserved_wei", sa.String(), nullable=False),
        sa.Column("message", sa.Text(), nullable=False),
        sa.Column("hint", sa.Text(), nullable=False),
    )
    op.create_table(
        "unaffordable",
        sa.Column("job", Number, primary_key=True, autoincrement=False),
        sa.Column("cost", sa.String(), primary_key=True),
        sa.Column("reward_wei", sa.String(), primary_key=True),
    )
