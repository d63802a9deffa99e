"""Job deletion, in three steps that can each be repeated after a crash.

1. ``DeleteJob`` moves the job's row from ``jobs`` to ``deleted_jobs``. Tasks are looked up through their job, so all of
   them disappear at once.
2. ``PurgeJob`` deletes the remaining rows, one batch per call.
3. ``FinishDeletion`` drops the ``deleted_jobs`` row once the job's content has been garbage collected.

Payment records (intents, vouchers, charges, budgets and the receipts of paid tasks) are kept. They are self-contained,
so audits, redemptions and chain reorganisations do not need the tasks.
"""

from __future__ import annotations

from typing import Final

import orjson

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.base import Operation, Value
from rendezvous.ledger.models.views import unpack
from rendezvous.ledger.state.audit_log import log_action
from rendezvous.ledger.state.storage_limits import release_job
from rendezvous.ledger.state.transaction import Transaction
from rendezvous.ledger.tasks.archive import DELETE_BODIES, DELETE_EVENTS, DELETE_KEYS, DELETE_TASKS
from rendezvous.ledger.tasks.submit import jobs_by_id
from swarm.model import TERMINAL, JobId, Refusal, RefusalCode

#: Rows per table and transaction. Polls run between batches.
BATCH_SIZE: Final = 500


def _delete_where(table: str, column: str) -> Sql:
    return Sql(f"DELETE FROM {table} WHERE {column} IN (SELECT value FROM json_each(:keys))")  # noqa: S608 -- constants


COUNTS: Final = Sql("SELECT status, tasks, changed_at FROM job_counts WHERE job = :job")
RUNNING_LATER_CRAWLS: Final = Sql("""
    SELECT jobs.id, rules FROM crawls JOIN jobs ON jobs.n = crawls.job
    WHERE jobs.owner = :owner AND jobs.n > :job AND (asked_to IS NOT NULL OR EXISTS (
        SELECT 1 FROM job_counts
        WHERE job_counts.job = jobs.n AND tasks > 0 AND status IN ('pending', 'waiting', 'active')))
""")
MARK_DELETED: Final = Sql("""
    INSERT INTO deleted_jobs (n, id, owner, created_at, finished_at)
    SELECT n, id, owner, created_at, coalesce((SELECT max(at) FROM (
        SELECT changed_at AS at FROM job_counts WHERE job = :job
        UNION ALL SELECT added_at FROM input_blocks WHERE job = :job) AS changes), created_at)
    FROM jobs WHERE n = :job
""")
SUBTRACT_COUNT: Final = Sql("UPDATE status_counts SET tasks = tasks - :count WHERE status = :status")
DELETE_PAUSE: Final = Sql("DELETE FROM pauses WHERE scope = 'job' AND name = :id")
DELETE_RUN: Final = Sql("""
    DELETE FROM schedule_runs WHERE schedule IN (SELECT n FROM schedules WHERE owner = :owner) AND job = :job
""")
DELETE_JOB: Final = _delete_where("jobs", "n")
#: Tables with few rows per job.
DELETE_SUMMARIES: Final = tuple(
    _delete_where(table, "job")
    for table in ("job_counts", "job_samples", "job_requests", "job_fields", "field_warnings", "job_repairs", "crawls")
)

TASKS: Final = Sql("""
    SELECT tasks.seq, id, result, dedupe, lane FROM tasks JOIN task_bodies ON task_bodies.seq = tasks.seq
    WHERE job = :job ORDER BY tasks.seq LIMIT :limit
""")
DELETE_UNCONFIRMED: Final = Sql("""
    DELETE FROM first_results WHERE seq IN (SELECT value FROM json_each(:seqs)) RETURNING result
""")
DELETE_UNPAID_RECEIPTS: Final = Sql("""
    DELETE FROM receipts WHERE task IN (SELECT value FROM json_each(:ids)) AND reward_wei = '0'
""")
ARCHIVED: Final = Sql("SELECT seq, record FROM archive WHERE job = :job ORDER BY seq LIMIT :limit")
#: Each half has its own partial index.
SEEN_URLS: Final = Sql("""
    SELECT digest FROM crawl_names WHERE job = :job AND reason IS NULL
    UNION ALL SELECT digest FROM crawl_names WHERE job = :job AND reason IS NOT NULL LIMIT :limit
""")
DELETE_ARCHIVED: Final = _delete_where("archive", "seq")
DELETE_MANIFESTS: Final = _delete_where("manifests", "cid")
DELETE_SEEN_URLS: Final = _delete_where("crawl_names", "digest")
DELETE_TRAILS: Final = _delete_where("crawl_trails", "digest")
DELETE_PATTERNS: Final = Sql("""
    DELETE FROM crawl_patterns
    WHERE job = :job AND pattern IN (SELECT pattern FROM crawl_patterns WHERE job = :job LIMIT :limit)
""")
DELETE_COOKIES: Final = Sql("""
    DELETE FROM job_cookies
    WHERE job = :job AND (digest, domain) IN (SELECT digest, domain FROM job_cookies WHERE job = :job LIMIT :limit)
""")
DELETE_REPAIRED: Final = Sql("""
    DELETE FROM repaired_results WHERE original IN (SELECT original FROM repaired_results WHERE job = :job LIMIT :limit)
""")
DELETE_INPUTS: Final = Sql("""
    DELETE FROM input_blocks
    WHERE job = :job AND (input, cid) IN (SELECT input, cid FROM input_blocks WHERE job = :job LIMIT :limit)
""")
DELETE_BUNDLES: Final = Sql("""
    DELETE FROM job_bundles WHERE job = :job AND cid IN (SELECT cid FROM job_bundles WHERE job = :job LIMIT :limit)
""")
#: A repeated submission must create a new job instead of returning the deleted one.
DELETE_RESPONSES: Final = Sql("""
    DELETE FROM idempotency WHERE (owner, key) IN (
        SELECT idempotency.owner, key FROM deleted_jobs JOIN idempotency ON at BETWEEN created_at AND finished_at
        WHERE n = :job AND answer LIKE '%' || id || '%' LIMIT :limit)
""")
DELETE_MARK: Final = _delete_where("deleted_jobs", "n")


class DeletedJob(Value, frozen=True, kw_only=True):
    """A deleted job that still occupies disk space."""

    n: int
    id: JobId
    finished_at: float


class DeleteJob(Operation[Refusal | None], frozen=True, kw_only=True):
    """An operation that deletes a job. ``DeletionReader.prepare_deletion`` builds it, after the slower checks."""

    job: JobId
    #: The job's last change before those checks, or 0. A later change invalidates them.
    changed_at: float
    #: For the audit log.
    who: str
    why: str


class PurgeJob(Operation[bool], frozen=True, kw_only=True):
    """An operation that removes a batch of a deleted job's rows. It returns False if there were none left."""

    job: int


class FinishDeletion(Operation[None], frozen=True, kw_only=True):
    """An operation that records that the disk space of these deleted jobs has been freed."""

    jobs: tuple[int, ...]


def delete_job(tx: Transaction, op: DeleteJob) -> Refusal | None:
    """Delete a job unless it is in use. This must run before operations that can restart a finished job."""
    job = jobs_by_id(tx, [op.job]).get(op.job)
    if job is None:  # a concurrent request deleted it
        return None
    counts = tx.db.rows(COUNTS, job=job.n)
    if any((count and status not in TERMINAL) or (at or 0.0) > op.changed_at for status, count, at in counts):
        return Refusal(RefusalCode.WRONG_STATUS, f"job {job.id} has just changed; try again when it has finished")
    for later, rules in tx.db.rows(RUNNING_LATER_CRAWLS, owner=job.owner, job=job.n):
        if orjson.loads(rules).get("since") == job.id:
            message = f"job {job.id} is the baseline of an unfinished crawl; wait, or run: swarm cancel {later}"
            return Refusal(RefusalCode.WRONG_STATUS, message)
    release_job(tx, job.owner, job.n)
    tx.db.run(MARK_DELETED, job=job.n)
    tx.db.write(SUBTRACT_COUNT, [{"status": status, "count": count} for status, count, _ in counts])
    tx.db.run(DELETE_PAUSE, id=job.id)
    tx.db.run(DELETE_RUN, owner=job.owner, job=job.n)
    for statement in (DELETE_JOB, *DELETE_SUMMARIES):
        tx.db.run(statement, keys=[job.n])
    tx.clear_task_cache()
    log_action(tx, who=op.who, action="deleted", subject=f"job {job.id}", why=op.why)
    return None


def purge_job(tx: Transaction, op: PurgeJob) -> bool:
    batch = {"job": op.job, "limit": BATCH_SIZE}
    if tx.db.run(DELETE_RESPONSES, **batch):
        return True
    if tasks := tx.db.rows(TASKS, **batch):
        seqs, ids, results, digests, queues = map(list, zip(*tasks, strict=True))
        for queue in queues:
            tx.adjust_queue(queue, tasks=-1)
        results += [orjson.loads(report)["cid"] for (report,) in tx.db.rows(DELETE_UNCONFIRMED, seqs=seqs) if report]
        _delete_manifests(tx, results)
        tx.db.run(DELETE_TRAILS, keys=digests)
        tx.db.run(DELETE_UNPAID_RECEIPTS, ids=ids)
        for statement in (DELETE_KEYS, DELETE_EVENTS, DELETE_BODIES, DELETE_TASKS):
            tx.db.run(statement, seqs=seqs)
        return True
    if records := dict(tx.db.rows(ARCHIVED, **batch)):
        _delete_manifests(tx, [unpack(record)[0].result for record in records.values()])
        tx.db.run(DELETE_ARCHIVED, keys=list(records))
        return True
    if digests := [digest for (digest,) in tx.db.rows(SEEN_URLS, **batch)]:
        tx.db.run(DELETE_TRAILS, keys=digests)
        tx.db.run(DELETE_SEEN_URLS, keys=digests)
        return True
    statements = (DELETE_PATTERNS, DELETE_COOKIES, DELETE_REPAIRED, DELETE_INPUTS, DELETE_BUNDLES)
    return any(tx.db.run(statement, **batch) for statement in statements)


def _delete_manifests(tx: Transaction, results: list[str | None]) -> None:
    """Delete inline manifests. Each contains its task's ID, so no other task refers to it."""
    if cids := [cid for cid in results if cid is not None]:
        tx.db.run(DELETE_MANIFESTS, keys=cids)


def finish_deletion(tx: Transaction, op: FinishDeletion) -> None:
    # A field check that was in progress during the deletion may have saved its statistics since.
    for statement in (*DELETE_SUMMARIES, DELETE_MARK):
        tx.db.run(statement, keys=list(op.jobs))
