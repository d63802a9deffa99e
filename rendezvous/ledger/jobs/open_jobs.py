"""Open jobs, whose owners add tasks as results arrive.

An ordinary job is done as soon as it has no unfinished task. An open job is not done until it is closed or cancelled.
A pool's program sends heartbeats, so the root can close the job of one that was killed.

A job that is cancelled or times out while it is open is *abandoned*: it gets ``interrupted_at``, and loses ``seen_at``.
Releases up to 0.8.0 kept ``seen_at``, and their pools also cancelled jobs that had all of their results. A job with
both times is therefore abandoned only if its heartbeats had stopped.
"""

from __future__ import annotations

from typing import Final

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.base import Operation
from rendezvous.ledger.state.transaction import Transaction
from swarm.model import JobId

#: The timeout for the job of a ``Pool``, which continues after its machine has slept for days.
POOL_TIMEOUT_S: Final = 30 * 86_400.0

_CLOSE: Final = Sql("""
    UPDATE jobs SET is_open = 0 WHERE id = :job AND is_open = 1 AND owner = coalesce(:owner, owner)
""")
_ABANDON: Final = Sql("""
    UPDATE jobs SET is_open = 0, interrupted_at = :now, seen_at = NULL
    WHERE id = :job AND is_open = 1 AND owner = coalesce(:owner, owner)
""")
_RECORD_HEARTBEAT: Final = Sql("""
    UPDATE jobs SET is_drop_in = coalesce(is_drop_in, :is_drop_in),
        seen_at = CASE WHEN interrupted_at IS NULL THEN :now ELSE seen_at END
    WHERE id = :job AND owner = :owner
""")
_CLOSE_ABANDONED: Final = Sql("""
    UPDATE jobs SET is_open = 0, interrupted_at = :now, seen_at = NULL
    WHERE is_open = 1 AND is_drop_in = :is_drop_in AND seen_at < :before
""")


class CloseJob(Operation[None], frozen=True, kw_only=True):
    """An operation that closes a job. ``owner`` is None for an operator."""

    job: JobId
    owner: str | None


class RecordHeartbeat(Operation[bool], frozen=True, kw_only=True):
    """An operation that records that a program uses its job. It returns False if the owner has no such job."""

    job: JobId
    owner: str
    is_drop_in: bool


class CloseAbandonedJobs(Operation[None], frozen=True, kw_only=True):
    """An operation that closes the drop-ins' or the pools' jobs whose last heartbeat was before a time."""

    is_drop_in: bool
    before: float


def close_job(tx: Transaction, op: CloseJob) -> None:
    tx.db.write(_CLOSE, [{"job": op.job, "owner": op.owner}])


def abandon_job(tx: Transaction, job: JobId, owner: str | None) -> None:
    """End a job without its program, unless that has closed it."""
    tx.db.write(_ABANDON, [{"job": job, "owner": owner, "now": tx.now}])


def record_heartbeat(tx: Transaction, op: RecordHeartbeat) -> bool:
    return bool(tx.db.run(_RECORD_HEARTBEAT, job=op.job, owner=op.owner, is_drop_in=int(op.is_drop_in), now=tx.now))


def close_abandoned_jobs(tx: Transaction, op: CloseAbandonedJobs) -> None:
    tx.db.run(_CLOSE_ABANDONED, is_drop_in=int(op.is_drop_in), before=op.before, now=tx.now)
