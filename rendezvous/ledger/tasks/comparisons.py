"""The record of compared fetches, from which ``policy.outvotes`` judges workers."""

from __future__ import annotations

from typing import Final

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.rows import TaskRow
from rendezvous.ledger.policy.outvotes import (
    MAX_OTHER_FETCHES,
    MAX_OWN_FETCHES,
    Agreement,
    Fetch,
    has_broken_parser,
)
from rendezvous.ledger.state.transaction import Transaction

INSERT_FETCH: Final = Sql("""
    INSERT INTO comparisons (fence, job, host, worker, is_first, is_misread, at)
    VALUES (:fence, :job, :host, :worker, :is_first, :is_misread, :at)
""")
#: One site update outvotes all first results that are waiting at the time, so only one of them counts against a worker.
SET_VERDICT: Final = Sql("""
    UPDATE comparisons SET decided_at = :now, verdict = CASE WHEN is_first = 1 AND :is_agreed = 0 AND EXISTS (
        SELECT 1 FROM (
            SELECT verdict, decided_at FROM comparisons WHERE worker = :worker ORDER BY fence DESC LIMIT :limit) AS own
        WHERE own.verdict IN ('outvoted', 'overruled') AND own.decided_at > comparisons.at
    ) THEN 'excused' ELSE :verdict END
    WHERE fence = :fence
""")
OWN_FETCHES: Final = Sql("""
    SELECT fence, is_misread, job, host, is_first, verdict FROM comparisons
    WHERE worker = :worker AND verdict <> 'excused' ORDER BY fence DESC LIMIT :limit
""")
OTHER_FETCHES: Final = Sql("""
    SELECT job, host, is_first, verdict FROM comparisons
    WHERE fence >= :since AND worker <> :worker AND verdict IS NOT NULL ORDER BY fence DESC LIMIT :limit
""")


def add_fetch(tx: Transaction, worker: int, row: TaskRow, *, is_first: bool, is_misread: bool = False) -> None:
    """Record that the task's current fetch takes part in a comparison."""
    flags = {"is_first": int(is_first), "is_misread": int(is_misread)}
    tx.db.run(INSERT_FETCH, fence=row.fence, job=row.job, host=row.host, worker=worker, at=tx.now, **flags)


def set_verdict(tx: Transaction, worker: int, fence: int, verdict: Agreement) -> None:
    values = {"verdict": verdict.value, "is_agreed": int(verdict is Agreement.AGREED), "limit": MAX_OWN_FETCHES}
    tx.db.run(SET_VERDICT, worker=worker, fence=fence, now=tx.now, **values)


def load_fetches(tx: Transaction, worker: int) -> tuple[list[Fetch], list[Fetch]]:
    """Return a worker's latest decided fetches, and those of other workers in the same period."""
    own = tx.db.rows(OWN_FETCHES, worker=worker, limit=MAX_OWN_FETCHES)
    others = tx.db.rows(OTHER_FETCHES, worker=worker, since=own[-1][0], limit=MAX_OTHER_FETCHES) if own else ()
    return [Fetch(*row[2:]) for row in own], [Fetch(*row) for row in others]


def misreads_most_pages(tx: Transaction, worker: int) -> bool:
    own = tx.db.rows(OWN_FETCHES, worker=worker, limit=MAX_OWN_FETCHES)
    return has_broken_parser(fetches=len(own), misreads=sum(is_misread for _, is_misread, *_ in own))
