"""Submissions whose last batch has not arrived. An export of their jobs lacks the remaining tasks.

Each has a row in ``idempotency``, with the job's ID in place of an owner. The row of an abandoned submission thus
expires with the last key that could resume it. ``jobs.is_open`` would instead keep that job from ever being done.
"""

from __future__ import annotations

from typing import Final

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.ops import Submit
from rendezvous.ledger.state.transaction import Transaction
from swarm.model import JobId

#: A condition on a row of ``jobs``.
AWAITS_BATCH: Final = "EXISTS (SELECT 1 FROM idempotency WHERE idempotency.owner = jobs.id)"

_CONTINUE: Final = Sql("""
    INSERT INTO idempotency (owner, key, body_digest, answer, at) VALUES (:job, :key, :body_digest, '', :now)
    ON CONFLICT (owner, key) DO UPDATE SET at = excluded.at
""")
_END: Final = Sql("DELETE FROM idempotency WHERE owner = :job AND key = :key")
_END_ALL: Final = Sql("""
    DELETE FROM idempotency
    WHERE owner = (SELECT id FROM jobs WHERE id = :job AND jobs.owner = coalesce(:owner, jobs.owner))
""")


def record_batch(tx: Transaction, job: JobId, op: Submit) -> None:
    if op.continues is not None:
        tx.db.write(_CONTINUE, [{"job": job, "key": op.continues, "body_digest": op.body_digest, "now": tx.now}])
    if op.ends is not None:
        tx.db.write(_END, [{"job": job, "key": op.ends}])


def end_submissions(tx: Transaction, job: JobId, owner: str | None) -> None:
    """Expect no more batches for a job. ``owner`` is None for an operator."""
    tx.db.write(_END_ALL, [{"job": job, "owner": owner}])
