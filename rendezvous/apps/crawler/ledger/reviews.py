"""The operation that stores the verdict on a finished run."""

from __future__ import annotations

from typing import Final

import msgspec

from rendezvous.apps.crawler.ledger.field_stats import INSERT_WARNING, StoredWarning
from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.base import Operation
from rendezvous.ledger.state.transaction import Transaction
from swarm.wire import ACCESS_LOST, ROWS_LOST

REGISTER_RUN: Final = Sql("""
    INSERT INTO job_fields (job, run, counts) VALUES (:job, :run, :counts)
    ON CONFLICT (job) DO UPDATE SET run = excluded.run
""")
CLEAR_VERDICT: Final = Sql("DELETE FROM field_warnings WHERE job = :job AND field = :field AND ended IS NULL")


class SaveReview(Operation[None], frozen=True, kw_only=True):
    """Add the warnings from a job's review, replacing its previous verdict."""

    job: int
    run: str
    warnings: tuple[StoredWarning, ...]


def save_review(tx: Transaction, op: SaveReview) -> None:
    tx.db.write(REGISTER_RUN, [{"job": op.job, "run": op.run, "counts": b""}])
    tx.db.write(CLEAR_VERDICT, [{"job": op.job, "field": name} for name in (ACCESS_LOST, ROWS_LOST)])
    tx.db.write(INSERT_WARNING, [{**msgspec.structs.asdict(warning), "since": tx.now} for warning in op.warnings])
