"""Add field statistics and field warnings."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from rendezvous.ledger.db.schema import Number

revision = "0023"
down_revision = "0022"


def upgrade() -> None:
    op.create_table(
        "job_fields",
        sa.Column("job", Number, primary_key=True, autoincrement=False),
        sa.Column("run", sa.String(), nullable=False),
        sa.Column("counts", sa.LargeBinary(), nullable=False),
        sa.Column("on_drop", sa.String()),
    )
    op.create_index("job_fields_of_run", "job_fields", ["run", "job"])
    op.create_table(
        "field_warnings",
        sa.Column("job", Number, primary_key=True, autoincrement=False),
        sa.Column("field", sa.String(), primary_key=True),
        sa.Column("since", sa.Double(), nullable=False),
        sa.Column("warning", sa.Text(), nullable=False),
        sa.Column("ended", sa.String()),
    )
    where = sa.text("ended IS NULL")
    op.create_index("field_warnings_lasting", "field_warnings", ["job"], sqlite_where=where, postgresql_where=where)
