"""Add the index of an S3 store."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from rendezvous.ledger.db.schema import Number

revision = "0032"
down_revision = "0031"


def upgrade() -> None:
    op.create_table(
        "pack_bucket",
        sa.Column("n", Number, primary_key=True, autoincrement=False),
        sa.Column("id", sa.String(), nullable=False),
        sa.Column("url", sa.String(), nullable=False),
        sa.Column("term", Number),
    )
    op.create_table(
        "packs",
        sa.Column("id", Number, primary_key=True, autoincrement=False),
        sa.Column("size_bytes", Number, nullable=False),
    )
    op.create_table(
        "pack_blocks",
        sa.Column("cid", sa.LargeBinary(), primary_key=True),
        sa.Column("pack", Number, sa.ForeignKey("packs.id"), nullable=False),
        sa.Column("start", sa.Integer(), nullable=False),
        sa.Column("length", sa.Integer(), nullable=False),
        sa.Column("size_bytes", sa.Integer(), nullable=False),
        sa.Column("used_at", sa.Double(), nullable=False),
    )
    op.create_index("pack_blocks_by_pack", "pack_blocks", ["pack", "start", "length"])
