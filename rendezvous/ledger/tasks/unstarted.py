"""The evidence that no worker has started a task."""

from __future__ import annotations

from typing import Final

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.rows import TaskRow
from rendezvous.ledger.state.transaction import Transaction
from swarm.model import Status, Transition

#: The detail of a release that the worker has marked as unstarted. It is stored and compared, so it must not change.
UNSTARTED: Final = "not started, because the worker was installing what it needs"

_RESTORED_AT: Final = Sql("SELECT coalesce(max(begun_at), 0) FROM recovery")
_ENDED_LEASES: Final = Sql("""
    WITH RECURSIVE chain(id, previous) AS (
        SELECT id, previous FROM events WHERE id = :event
        UNION ALL
        SELECT earlier.id, earlier.previous FROM chain JOIN events earlier ON earlier.id = chain.previous
    )
    SELECT DISTINCT move, detail FROM chain JOIN events ON events.id = chain.id
    WHERE source = 'active' AND target <> 'active'
""")


class StartCheck:
    """A check for the tasks of one operation."""

    def __init__(self, tx: Transaction) -> None:
        tx.write()  # the transaction's earlier events must be visible
        self._tx: Final = tx
        #: A restored ledger does not know which tasks were granted after its backup.
        self._restored_at: Final[float] = tx.db.rows(_RESTORED_AT)[0][0]

    def may_have_started(self, row: TaskRow) -> bool:
        if row.status is Status.ACTIVE or row.created_at <= self._restored_at:
            return True
        if not row.fence:
            return False
        endings = self._tx.db.rows(_ENDED_LEASES, event=row.last_event)
        return list(map(tuple, endings)) != [(Transition.RELEASE.value, UNSTARTED)]
