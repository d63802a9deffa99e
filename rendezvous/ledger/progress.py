"""Stored samples of job progress, so that every root can estimate rates and finish times, even after a restart.

A sample has a time and the numbers of total, finished and failed tasks. Older samples are thinned out
(``swarm.system.text.forecast.sample_to_evict``). Polls never write samples: ``rendezvous.ledger.sampler`` requests them
periodically.
"""

from __future__ import annotations

from typing import Any, Final

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.base import Operation
from rendezvous.ledger.readers.jobs import STEP_S
from rendezvous.ledger.state.transaction import Transaction
from swarm.model import JobId
from swarm.system.text.forecast import sample_to_evict

COUNTS: Final = Sql("""
    SELECT jobs.n, sum(tasks), sum(CASE WHEN status IN ('completed', 'failed', 'cancelled') THEN tasks ELSE 0 END),
        sum(CASE WHEN status = 'failed' THEN tasks ELSE 0 END)
    FROM json_each(:ids) AS j JOIN jobs ON jobs.id = j.value JOIN job_counts ON job_counts.job = jobs.n
    GROUP BY jobs.n
""")
LAST_SAMPLES: Final = Sql("""
    SELECT job, n, at, total, ended, failed FROM json_each(:numbers) AS j
    JOIN job_samples ON job = j.value AND n = (SELECT max(n) FROM job_samples latest WHERE latest.job = j.value)
""")
INSERT_SAMPLE: Final = Sql("""
    INSERT INTO job_samples (job, n, at, total, ended, failed) VALUES (:job, :n, :at, :total, :ended, :failed)
""")
DELETE_SAMPLE: Final = Sql("DELETE FROM job_samples WHERE job = :job AND n = :n")


class SampleJobs(Operation[None], frozen=True, kw_only=True):
    """Record the current progress of these jobs."""

    jobs: tuple[JobId, ...]


def sample(tx: Transaction, op: SampleJobs) -> None:
    """Append a sample for each job, and thin out older samples."""
    tx.write()
    counts = {job: tuple(map(int, totals)) for job, *totals in tx.db.rows(COUNTS, ids=list(op.jobs))}
    last = {job: sample for job, *sample in tx.db.rows(LAST_SAMPLES, numbers=list(counts))}
    new_samples: list[dict[str, Any]] = []

    def add_sample(job: int, n: int, at: float, totals: tuple[int, ...]) -> None:
        new_samples.append(
            dict(zip(("job", "n", "at", "total", "ended", "failed"), (job, n, at, *totals), strict=True))
        )

    for job, totals in counts.items():
        n, at, *previous = last.get(job, (0, tx.now))
        if tx.now - at > 2 * STEP_S:  # the job was idle until one step ago
            n += 1
            add_sample(job, n, tx.now - STEP_S, tuple(previous))
        add_sample(job, n + 1, tx.now, totals)
    tx.db.write(INSERT_SAMPLE, new_samples)
    tx.db.write(
        DELETE_SAMPLE,
        [{"job": sample["job"], "n": n} for sample in new_samples if (n := sample_to_evict(sample["n"])) > 0],
    )
