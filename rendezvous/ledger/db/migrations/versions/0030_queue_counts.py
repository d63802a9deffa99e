"""Count the tasks of each host queue, and store manifests in insertion order on SQLite."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from rendezvous.ledger.db.schema import Number

revision = "0030"
down_revision = "0029"


def upgrade() -> None:
    for column in ("task_count", "ready_count"):
        op.add_column("lanes", sa.Column(column, Number, nullable=False, server_default=sa.text("0")))
    op.execute("""
        UPDATE lanes SET task_count = counted.total, ready_count = counted.ready FROM (
            SELECT lane, count(*) AS total, count(*) FILTER (WHERE status = 'pending') AS ready FROM tasks GROUP BY lane
        ) AS counted WHERE lanes.n = counted.lane
    """)
    op.execute("CREATE INDEX lanes_by_head ON lanes (head_seq) WHERE head_seq IS NOT NULL")
    op.execute("CREATE INDEX lanes_empty ON lanes (n) WHERE task_count = 0")
    op.drop_index("hosts_delayed")
    if op.get_bind().dialect.name == "sqlite":
        op.rename_table("manifests", "old_manifests")
        op.create_table(
            "manifests",
            sa.Column("cid", sa.String(), primary_key=True),
            sa.Column("body", sa.LargeBinary(), nullable=False),
        )
        op.execute("INSERT INTO manifests SELECT cid, body FROM old_manifests")
        op.drop_table("old_manifests")
