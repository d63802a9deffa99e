"""The jobs that are paused for lack of space. ``rendezvous.store.space`` decides which."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final, NamedTuple

from rendezvous.ledger.admin import pause
from rendezvous.ledger.db.reading import Reader
from rendezvous.ledger.db.writer import Sql
from rendezvous.ledger.models.admin_ops import Pause
from rendezvous.ledger.models.base import Operation
from rendezvous.ledger.policy.pauses import Scope
from rendezvous.ledger.state.transaction import Transaction
from swarm.model import Address, JobId, TaskId

#: The ``who`` of these pauses.
THE_STORE: Final = "the store"

_SET_AWAITED: Final = Sql("UPDATE jobs SET awaited_bytes = :awaited_bytes WHERE id = :job")
_RENEW: Final = Sql("UPDATE pauses SET since = :now WHERE scope = 'job' AND name = :job AND who = :who")


class PauseForSpace(Operation[None], frozen=True, kw_only=True):
    """An operation that pauses a job, or renews its pause for a result that still waits."""

    job: JobId
    why: str
    awaited_bytes: int = 0


def pause_for_space(tx: Transaction, op: PauseForSpace) -> None:
    if op.job not in tx.rule_cache.rules.pauses.jobs:
        pause(tx, Pause(scope=Scope.JOB, name=op.job, who=THE_STORE, why=op.why))
    else:
        tx.db.run(_RENEW, job=op.job, who=THE_STORE, now=tx.now)
    tx.db.run(_SET_AWAITED, job=op.job, awaited_bytes=op.awaited_bytes)


class SpacePause(NamedTuple):
    why: str
    awaited_bytes: int
    since: float


class SpaceReader(Reader):
    """The ledger reader's queries for the store's guard."""

    def list_space_pauses(self) -> dict[JobId, SpacePause]:
        sql = """
            SELECT id, why, awaited_bytes, pauses.since FROM pauses JOIN jobs ON jobs.id = pauses.name
            WHERE scope = 'job' AND who = :who AND resumed_to IS NULL
        """
        rows = self._database.rows(sql, who=THE_STORE)
        return {row.id: SpacePause(row.why, row.awaited_bytes or 0, row.since) for row in rows}

    def list_holders(self, tasks: Collection[TaskId]) -> dict[tuple[TaskId, Address], JobId]:
        """Return the job of each of these tasks that is active, by the task and its worker."""
        sql = """
            SELECT tasks.id, address, jobs.id AS job FROM tasks
            JOIN jobs ON jobs.n = tasks.job JOIN workers ON workers.n = tasks.worker
            WHERE tasks.id IN (SELECT value FROM json_each(:tasks)) AND status = 'active'
        """
        return {(row.id, row.address): row.job for row in self._database.rows(sql, tasks=list(tasks))}
