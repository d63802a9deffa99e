"""Add the requesters that may send code. There are none at first."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0051"
down_revision = "0050"


def upgrade() -> None:
    op.create_table("code_senders", sa.Column("owner", sa.String(), primary_key=True), sqlite_with_rowid=False)
