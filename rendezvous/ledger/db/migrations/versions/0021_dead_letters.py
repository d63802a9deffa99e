"""Index dead letters by reason and host queue."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0021"
down_revision = "0020"


def upgrade() -> None:
    where = sa.text("status = 'failed'")
    op.create_index("tasks_failed", "tasks", ["reason", "lane", "seq"], sqlite_where=where, postgresql_where=where)
