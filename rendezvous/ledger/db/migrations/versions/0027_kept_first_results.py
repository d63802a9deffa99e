"""Store the first worker's report, so that it can complete the task once it is confirmed."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0027"
down_revision = "0026"


def upgrade() -> None:
    op.add_column("first_results", sa.Column("result", sa.Text()))
