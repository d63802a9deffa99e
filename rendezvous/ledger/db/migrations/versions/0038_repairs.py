"""Record repaired selectors, and the results that were extracted again with them."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from rendezvous.ledger.db.schema import Number

revision = "0038"
down_revision = "0037"


def upgrade() -> None:
    op.create_table(
        "job_repairs",
        sa.Column("job", Number, primary_key=True, autoincrement=False),
        sa.Column("run", sa.String(), nullable=False),
        sa.Column("repairs", sa.Text(), nullable=False),
        sa.Column("checked", Number),
    )
    op.create_index("job_repairs_of_run", "job_repairs", ["run", "job"])
    op.create_table(
        "repaired_results",
        sa.Column("original", sa.String(), primary_key=True),
        sa.Column("job", Number, nullable=False),
        sa.Column("result", sa.String(), nullable=False),
        sqlite_with_rowid=False,
    )
    op.create_index("repaired_results_of_job", "repaired_results", ["job"])
