"""What a worker reported is kept until another one has seen the same page: then it completes the task."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0027"
down_revision = "0026"


def upgrade() -> None:
    op.add_column("first_results", sa.Column("result", sa.Text()))
