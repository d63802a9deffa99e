"""Charge requesters for the open jobs whose budgets bypassed their allowances, and drop the flags that allowed it."""

from __future__ import annotations

from collections import Counter

import sqlalchemy as sa
from alembic import op

revision = "0045"
down_revision = "0044"

_UNCHARGED = sa.text("""
    SELECT budgets.job, jobs.owner, budgets.spent_wei FROM budgets JOIN jobs ON jobs.n = budgets.job
    WHERE budgets.owner IS NULL AND 'requester' = (
        SELECT role FROM api_keys WHERE api_keys.owner = jobs.owner AND role IN ('requester', 'operator')
        ORDER BY revoked_at IS NOT NULL, role DESC LIMIT 1
    )
""")
_SET_PAYER = sa.text("UPDATE budgets SET owner = :owner WHERE job = :job")
_SPENT = sa.text("SELECT spent_wei FROM allowances WHERE owner = :owner")
_SET_SPENT = sa.text("""
    INSERT INTO allowances (owner, granted_wei, spent_wei) VALUES (:owner, '0', :spent_wei)
    ON CONFLICT (owner) DO UPDATE SET spent_wei = excluded.spent_wei
""")


def upgrade() -> None:
    connection = op.get_bind()
    uncharged_wei: Counter[str] = Counter()  # wei overflow SQL integers
    for job, owner, spent_wei in connection.execute(_UNCHARGED).all():
        connection.execute(_SET_PAYER, {"owner": owner, "job": job})
        uncharged_wei[owner] += int(spent_wei)
    for owner, amount_wei in uncharged_wei.items():
        charged_wei = int(connection.execute(_SPENT, {"owner": owner}).scalar() or 0)
        connection.execute(_SET_SPENT, {"owner": owner, "spent_wei": str(charged_wei + amount_wei)})
    op.drop_column("crawls", "charged")
    op.drop_column("schedules", "charged")
