"""Track an incremental crawl's progress through the pages of its baseline."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from rendezvous.ledger.db.schema import Number

revision = "0017"
down_revision = "0016"


def upgrade() -> None:
    op.add_column("crawls", sa.Column("asked_to", Number))
    where = sa.text("asked_to IS NOT NULL")
    op.create_index("crawls_looking_back", "crawls", ["job"], sqlite_where=where, postgresql_where=where)
