"""Storage for repaired selectors and repaired results. ``rendezvous.apps.crawler.quality.repairs`` computes them.

A worker signed each result, so a task keeps its original. The root stores an amended manifest beside it, and the
queries that lead to rows return that one instead.
"""

from __future__ import annotations

from typing import Final

from rendezvous.ledger.db.reading import ReaderExtension
from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.base import Operation
from rendezvous.ledger.readers.job_parts import decode_repairs
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.submit import jobs_by_id
from swarm.model import Cid, JobId
from swarm.wire import FieldWarning, SelectorRepair, encode

#: The resolution of a warning whose rows the root has repaired.
APPLIED: Final = "applied"

SAVE_RESULT: Final = Sql("""
    INSERT INTO repaired_results (original, job, result) VALUES (:original, :job, :result)
    ON CONFLICT (original) DO UPDATE SET result = excluded.result
""")
SAVE_REPAIRS: Final = Sql("UPDATE job_repairs SET repairs = :repairs, checked = :checked WHERE job = :job")
SAVE_COUNTS: Final = Sql("UPDATE job_fields SET counts = :counts WHERE job = :job")
UPDATE_WARNING: Final = Sql("""
    UPDATE field_warnings SET warning = :warning, ended = :ended WHERE job = :job AND field = :field AND ended IS NULL
""")


class SaveRepairedResults(Operation[None], frozen=True, kw_only=True):
    """An operation that records amended manifests, by the CID of their originals."""

    job: JobId
    results: dict[Cid, Cid]


class FinishRepair(Operation[None], frozen=True, kw_only=True):
    """An operation that records the outcome of an attempt to repair a job."""

    job: JobId
    #: The number of completed tasks that the attempt covered.
    checked: int
    repairs: tuple[SelectorRepair, ...] = ()
    #: The job's warnings, now with their evidence.
    warnings: tuple[FieldWarning, ...] = ()
    #: The fields whose rows are all repaired. Their warnings end.
    repaired: frozenset[str] = frozenset()
    #: The packed field statistics of the repaired rows.
    counts: bytes | None = None


def save_repaired_results(tx: Transaction, op: SaveRepairedResults) -> None:
    if (job := jobs_by_id(tx, [op.job]).get(op.job)) is not None:
        tx.db.write_rows(SAVE_RESULT, [(original, job.n, result) for original, result in op.results.items()])


def finish_repair(tx: Transaction, op: FinishRepair) -> None:
    if (job := jobs_by_id(tx, [op.job]).get(op.job)) is None:
        return
    tx.db.run(SAVE_REPAIRS, job=job.n, repairs=encode(op.repairs).decode(), checked=op.checked)
    if op.counts is not None:
        tx.db.run(SAVE_COUNTS, job=job.n, counts=op.counts)
    for warning in op.warnings:
        ended = APPLIED if warning.field in op.repaired else None
        tx.db.run(UPDATE_WARNING, job=job.n, field=warning.field, warning=encode(warning).decode(), ended=ended)


class RepairReader(ReaderExtension):
    """Queries for repaired selectors."""

    def list_repairs(self, job: JobId) -> tuple[SelectorRepair, ...]:
        """Return the repairs that a job inherited from earlier runs, followed by its own."""
        row = self._database.row("SELECT repairs FROM job_repairs JOIN jobs ON n = job WHERE id = :job", job=job)
        return () if row is None else decode_repairs(row.repairs)

    def find_last_repairable_run(self, run: str) -> JobId | None:
        """Return the latest job with this run key that used ``--on-drop repair``."""
        sql = "SELECT id FROM job_repairs JOIN jobs ON n = job WHERE run = :run ORDER BY job DESC LIMIT 1"
        row = self._database.row(sql, run=run)
        return None if row is None else row.id
