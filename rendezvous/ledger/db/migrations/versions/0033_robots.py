"""Store robots.txt rules."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0033"
down_revision = "0032"


def upgrade() -> None:
    op.create_table(
        "robots",
        sa.Column("origin", sa.String(), primary_key=True),
        sa.Column("rules", sa.Text(), nullable=False),
        sa.Column("crawl_delay_s", sa.Double()),
        sa.Column("fetched_at", sa.Double(), nullable=False),
    )
    op.create_index("robots_by_age", "robots", ["fetched_at"])
