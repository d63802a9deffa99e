"""Keep the small record of a call's result beside its manifest."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0047"
down_revision = "0046"


def upgrade() -> None:
    op.add_column("manifests", sa.Column("record_cid", sa.String()))
    op.add_column("manifests", sa.Column("record", sa.LargeBinary()))
    has_record = sa.text("record_cid IS NOT NULL")
    op.create_index(
        "manifests_by_record", "manifests", ["record_cid"], sqlite_where=has_record, postgresql_where=has_record
    )
