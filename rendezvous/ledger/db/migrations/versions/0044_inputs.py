"""Record the blocks of jobs' inputs."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from rendezvous.ledger.db.schema import Number

revision = "0044"
down_revision = "0043"


def upgrade() -> None:
    op.create_table(
        "input_blocks",
        sa.Column("job", Number, primary_key=True, autoincrement=False),
        sa.Column("input", sa.String(), primary_key=True),
        sa.Column("cid", sa.String(), primary_key=True),
        sa.Column("stored", sa.String(), nullable=False),
        sa.Column("added_at", sa.Double(), nullable=False),
    )
    op.create_index("input_blocks_by_cid", "input_blocks", ["cid"])
    op.create_index("input_blocks_by_stored", "input_blocks", ["stored"])
