"""Add quotas for suspicious URL patterns, and the trail that led to each link."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from rendezvous.ledger.db.schema import Number

revision = "0028"
down_revision = "0027"


def upgrade() -> None:
    op.add_column("crawl_patterns", sa.Column("hits", Number))
    op.add_column("crawl_names", sa.Column("quota", sa.String()))
    held = sa.text("quota IS NOT NULL")
    op.create_index("crawl_held", "crawl_names", ["job", "quota"], sqlite_where=held, postgresql_where=held)
    op.create_table(
        "crawl_trails",
        sa.Column("digest", sa.String(), primary_key=True),
        sa.Column("trail", sa.Text(), nullable=False),
        sqlite_with_rowid=False,
    )
