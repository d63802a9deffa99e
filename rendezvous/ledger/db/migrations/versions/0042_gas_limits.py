"""Store the plan of each signed attempt, the gas that requesters have used, and the paid work that waits for gas."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from rendezvous.ledger.db.schema import Number

revision = "0042"
down_revision = "0041"


def upgrade() -> None:
    op.add_column("attempts", sa.Column("plan", sa.Text()))
    op.add_column("allowances", sa.Column("gas_wei", sa.String()))
    op.create_table(
        "gas_charges",
        sa.Column("sender", sa.String(), primary_key=True),
        sa.Column("nonce", Number, primary_key=True, autoincrement=False),
        sa.Column("owner", sa.String(), primary_key=True),
        sa.Column("cost_gwei", Number, nullable=False),
        sa.Column("is_economic", sa.Integer(), nullable=False),
        sa.Column("at", sa.Double(), nullable=False),
    )
    op.create_table(
        "funding_holds",
        sa.Column("owner", sa.String(), primary_key=True),
        sa.Column("includes_funded", sa.Integer(), nullable=False),
        sa.Column("message", sa.Text(), nullable=False),
        sa.Column("hint", sa.Text(), nullable=False),
    )
