"""Mark the jobs that are open for more tasks."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0037"
down_revision = "0036"


def upgrade() -> None:
    op.add_column("jobs", sa.Column("is_open", sa.Integer()))
