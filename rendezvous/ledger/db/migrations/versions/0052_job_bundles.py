"""Add the versions of the code that jobs bring."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from rendezvous.ledger.db.schema import Number

revision = "0052"
down_revision = "0051"


def upgrade() -> None:
    op.create_table(
        "job_bundles",
        sa.Column("job", Number, primary_key=True, autoincrement=False),
        sa.Column("cid", sa.String(), primary_key=True),
        sa.Column("first_seq", Number, nullable=False),
        sqlite_with_rowid=False,
    )
