"""Add the crawl tables."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from rendezvous.ledger.db.schema import Number

revision = "0016"
down_revision = "0015"


def upgrade() -> None:
    op.create_table(
        "crawls",
        sa.Column("job", Number, primary_key=True, autoincrement=False),
        sa.Column("rules", sa.Text(), nullable=False),
        sa.Column("reached", sa.Text(), nullable=False),
        sa.Column("charged", sa.Integer(), nullable=False),
        sa.Column("pages", Number, nullable=False),
        sa.Column("left_out", sa.Text(), nullable=False),
    )
    op.create_table(
        "crawl_names",
        sa.Column("digest", sa.String(), primary_key=True),
        sa.Column("job", Number, nullable=False),
        sa.Column("seq", Number, nullable=False),
        sa.Column("url", sa.Text()),
        sa.Column("reason", sa.String()),
        sqlite_with_rowid=False,
    )
    left_out = sa.text("reason IS NOT NULL")
    op.create_index(
        "crawl_left_out", "crawl_names", ["job", "reason"], sqlite_where=left_out, postgresql_where=left_out
    )
    op.create_table(
        "crawl_patterns",
        sa.Column("job", Number, primary_key=True, autoincrement=False),
        sa.Column("pattern", sa.String(), primary_key=True),
        sa.Column("known", sa.Integer(), nullable=False),
        sqlite_with_rowid=False,
    )
