"""Record the jobs whose login could not be verified."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0041"
down_revision = "0040"


def upgrade() -> None:
    op.add_column("jobs", sa.Column("has_unverified_login", sa.Integer()))
