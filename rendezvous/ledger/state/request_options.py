"""Storage for the request options of jobs and tasks, such as headers, cookies and proxies.

The options may be secret. They are sent only in grants, never in views, events or exports, and are deleted when the job
finishes. They are encrypted with a key that copies of the ledger do not include. A task's ``spec`` holds only their
digest.
"""

from __future__ import annotations

from base64 import urlsafe_b64encode
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final

import msgspec

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.state.transaction import Transaction
from swarm.wire import REQUEST_DIGEST_KEY, RequestOptions

if TYPE_CHECKING:
    from cryptography.fernet import Fernet

#: How long secrets outlast a job's last completed task. The field guard sees that task a few seconds later, and may
#: then recheck pages with the job's options and cookies. The documentation promises deletion within a minute.
SECRET_RETENTION_S: Final = 45.0

SAVE_REQUEST: Final = Sql("""
    INSERT INTO job_requests (job, digest, options) VALUES (:job, :digest, :options)
    ON CONFLICT (job, digest) DO NOTHING
""")
LOAD_REQUEST: Final = Sql("SELECT options FROM job_requests WHERE job = :job AND digest = :digest")
#: A page's links are queued before its task completes, so a job without unfinished tasks has finished. The exception is
#: a crawl that has yet to revisit the pages of a previous crawl. An open job keeps only its cookies between
#: submissions, because each submission brings its own options. The recursion skips from job to job in the index, since
#: a job may have a row per task.
DELETE_REQUESTS, _DELETE_COOKIES = (
    Sql(f"""
        DELETE FROM {table} WHERE job IN (
            WITH RECURSIVE stored(job) AS (
                SELECT min(job) FROM {table}
                UNION ALL SELECT (SELECT min(job) FROM {table} WHERE job > stored.job) FROM stored
                WHERE stored.job IS NOT NULL)
            SELECT job FROM stored WHERE NOT EXISTS (
                SELECT 1 FROM job_counts WHERE job_counts.job = stored.job AND tasks > 0
                AND (status IN ('pending', 'waiting', 'active') OR status = 'completed' AND changed_at > :before))
            AND job NOT IN (SELECT job FROM crawls WHERE asked_to IS NOT NULL) {condition})
    """)  # noqa: S608 -- only constants are interpolated
    for table, condition in (
        ("job_requests", ""),
        ("job_cookies", "AND NOT EXISTS (SELECT 1 FROM jobs WHERE n = stored.job AND is_open = 1)"),
    )
)
_ANY_COOKIES: Final = Sql("SELECT 1 FROM job_cookies LIMIT 1")
#: A counter that is 0 while no job has cookies, so that grants can skip the lookup.
COOKIE_WRITES: Final = "cookie_writes"


def build_request_row(tx: Transaction, job: int, digest: str, options: str) -> tuple[int, str, str]:
    """Return the parameters for ``SAVE_REQUEST``. ``options`` is JSON."""
    return job, digest, encrypt(tx, options)


def encrypt(tx: Transaction, options: str) -> str:
    """Encrypt a secret for storage in the ledger."""
    return _cipher(tx).encrypt(options.encode()).decode()


def decrypt(tx: Transaction, options: str) -> bytes:
    return _cipher(tx).decrypt(options)


def request_of(tx: Transaction, job: int, spec: Mapping[str, Any]) -> RequestOptions | None:
    """Return a task's request options, or None if it has none or they were deleted."""
    digest = spec.get(REQUEST_DIGEST_KEY)
    if not isinstance(digest, str):
        return None
    if (job, digest) not in tx.requests:
        rows = tx.db.rows(LOAD_REQUEST, job=job, digest=digest)
        if not rows:
            return None
        tx.requests[job, digest] = msgspec.json.decode(decrypt(tx, rows[0][0]), type=RequestOptions)
    return tx.requests[job, digest]


def delete_finished_secrets(tx: Transaction) -> None:
    """Delete the request options and cookies of finished jobs."""
    before = tx.now - SECRET_RETENTION_S
    tx.db.write(DELETE_REQUESTS, [{"before": before}])
    tx.requests.clear()
    if writes := tx.counter(COOKIE_WRITES):
        tx.db.write(_DELETE_COOKIES, [{"before": before}])
        if not tx.db.rows(_ANY_COOKIES):
            tx.next(COOKIE_WRITES, by=-writes)


def _cipher(tx: Transaction) -> Fernet:
    from cryptography.fernet import Fernet

    return Fernet(urlsafe_b64encode(tx.settings.request_key))
