"""Add the keys with which workers sign their requests to sites."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0020"
down_revision = "0019"


def upgrade() -> None:
    op.add_column("workers", sa.Column("signing_key", sa.Text()))
