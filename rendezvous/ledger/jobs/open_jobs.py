"""Open jobs, whose owners add tasks as results arrive.

An ordinary job is done as soon as it has no unfinished task. An open job is not done until it is closed or cancelled.
"""

from __future__ import annotations

from typing import Final

from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.base import Operation
from rendezvous.ledger.state.transaction import Transaction
from swarm.model import JobId

__all__: list[str] = []

_CLOSE: Final = Sql("UPDATE jobs SET is_open = 0 WHERE id = :job AND is_open = 1 AND owner = coalesce(:owner, owner)")


class CloseJob(Operation[None], frozen=True, kw_only=True):
    """An operation that closes a job. ``owner`` is None for an operator."""

    job: JobId
    owner: str | None


def close_job(tx: Transaction, op: CloseJob) -> None:
    tx.db.write(_CLOSE, [{"job": op.job, "owner": op.owner}])
