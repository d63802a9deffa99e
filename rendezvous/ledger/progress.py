"""How far jobs were and when, so that their rate and their end are known after a restart, and to every root.

A sample is a row: when, how many tasks there were, how many of them had ended, how many had failed. Of a long job they
stand further apart the older they are (``swarm.forecast.outlived``). Nothing of it is written by turns: ``follow`` asks
every ``STEP_S`` for the jobs that something happened to.
"""

from __future__ import annotations

from typing import Any, Final

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.base import Operation
from rendezvous.ledger.readers.jobs import STEP_S
from rendezvous.ledger.state.transaction import Transaction
from swarm.forecast import outlived
from swarm.model import JobId

__all__ = ["SampleJobs", "sample"]


COUNTS: Final = Sql("""
    SELECT jobs.n, sum(tasks), sum(CASE WHEN status IN ('completed', 'failed', 'cancelled') THEN tasks ELSE 0 END),
        sum(CASE WHEN status = 'failed' THEN tasks ELSE 0 END)
    FROM json_each(:ids) AS j JOIN jobs ON jobs.id = j.value JOIN job_counts ON job_counts.job = jobs.n
    GROUP BY jobs.n
""")
LAST: Final = Sql("""
    SELECT job, n, at, total, ended, failed FROM json_each(:numbers) AS j
    JOIN job_samples ON job = j.value AND n = (SELECT max(n) FROM job_samples latest WHERE latest.job = j.value)
""")
KEEP: Final = Sql("""
    INSERT INTO job_samples (job, n, at, total, ended, failed) VALUES (:job, :n, :at, :total, :ended, :failed)
""")
DROP: Final = Sql("DELETE FROM job_samples WHERE job = :job AND n = :n")


class SampleJobs(Operation[None], frozen=True, kw_only=True):
    """Write down how far jobs are, for their rate and their end. Answer: None."""

    jobs: tuple[JobId, ...]


def sample(tx: Transaction, op: SampleJobs) -> None:
    """Write down how far these jobs are."""
    tx.write()
    counts = {job: tuple(map(int, counted)) for job, *counted in tx.db.rows(COUNTS, ids=list(op.jobs))}
    last = {job: sample for job, *sample in tx.db.rows(LAST, numbers=list(counts))}
    kept: list[dict[str, Any]] = []

    def keep(job: int, n: int, at: float, counted: tuple[int, ...]) -> None:
        kept.append(dict(zip(("job", "n", "at", "total", "ended", "failed"), (job, n, at, *counted), strict=True)))

    for job, counted in counts.items():
        n, at, *before = last.get(job, (0, tx.now))
        if tx.now - at > 2 * STEP_S:  # until a step ago nothing had happened since
            n += 1
            keep(job, n, tx.now - STEP_S, tuple(before))
        keep(job, n + 1, tx.now, counted)
    tx.db.write(KEEP, kept)
    tx.db.write(DROP, [{"job": sample["job"], "n": n} for sample in kept if (n := outlived(sample["n"])) > 0])
