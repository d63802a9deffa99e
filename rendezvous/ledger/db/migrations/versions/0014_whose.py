"""Record the workers that each invite admitted, and scope sessions to their owners.

An existing session is copied for each owner with tasks in it, so that new tasks continue on the same worker. Stored
tasks keep their session name.
"""

from __future__ import annotations

import json

import sqlalchemy as sa
from alembic import op

revision = "0014"
down_revision = "0013"

OWNERS = """
    SELECT DISTINCT demands.key, jobs.owner
    FROM demands
    JOIN lanes ON lanes.demand = demands.n
    JOIN tasks ON tasks.lane = lanes.n
    JOIN jobs ON jobs.n = tasks.job
    WHERE demands.key LIKE '%"session"%'
"""
COPY = """
    INSERT INTO contexts (kind, name, worker, used_at, accepted, challenges)
    SELECT kind, :owned, worker, used_at, accepted, challenges FROM contexts WHERE kind = 'session' AND name = :name
"""


def upgrade() -> None:
    op.create_table(
        "invited",
        sa.Column("digest", sa.LargeBinary(), nullable=False),
        sa.Column("address", sa.String(), nullable=False),
        sa.Column("instance", sa.String(), nullable=False),
        sa.PrimaryKeyConstraint("digest", "address", "instance"),
    )
    connection = op.get_bind()
    rows = connection.execute(sa.text(OWNERS)).all()
    sessions = {(owner, json.loads(key).get("requires", {}).get("session")) for key, owner in rows}
    for owner, name in sorted((owner, name) for owner, name in sessions if name is not None):
        connection.execute(sa.text(COPY), {"owned": f"{owner}\n{name}", "name": name})
