"""Index failed tasks by job and reason."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0024"
down_revision = "0023"


def upgrade() -> None:
    where = sa.text("status = 'failed'")
    op.create_index(
        "tasks_failed_of_job", "tasks", ["job", "reason", "seq"], sqlite_where=where, postgresql_where=where
    )
