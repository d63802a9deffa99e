"""Record the gas fee of each mined transaction."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0034"
down_revision = "0033"


def upgrade() -> None:
    op.add_column("transactions", sa.Column("fee_wei", sa.String()))
