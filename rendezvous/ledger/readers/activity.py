"""Queries about recent activity: when a job's tasks finished, and how a worker's attempts ended."""

from __future__ import annotations

from typing import Final, NamedTuple

from rendezvous.ledger.db.reading import Reader
from rendezvous.ledger.models.base import WorkerRef
from swarm.model import JobId, TaskId

#: The number of recent events searched for a worker's attempts. Events have no index by worker, to keep writes cheap.
EVENTS_SEARCHED: Final = 200_000


class Finished(NamedTuple):
    """The numbers of tasks that were completed and that failed in an interval."""

    completed: float = 0
    failed: float = 0


class Attempt(NamedTuple):
    """The end of an attempt at a task. ``move`` is a ``Transition``, and ``at`` a Unix time."""

    task: TaskId
    move: str
    reason: str | None
    at: float
    detail: str | None = None


class ActivityReader(Reader):
    """The activity queries of the ledger reader."""

    def finish_times(self, job: JobId) -> list[tuple[float, str]]:
        """Return the time and status of each of a job's completed and failed tasks, except archived ones."""
        sql = """
            SELECT finished_at, status FROM tasks
            WHERE job = (SELECT n FROM jobs WHERE id = :job) AND status IN ('completed', 'failed')
        """
        return self._database.rows(sql, job=job)

    def recent_attempts(self, worker: WorkerRef, limit: int) -> list[Attempt]:
        """Return a worker's latest attempts that succeeded, failed or lost their lease, newest first."""
        sql = """
            SELECT tasks.id, move, latest.reason, at, latest.detail FROM (
                SELECT id, seq, move, reason, at, detail FROM events
                WHERE id > (SELECT max(id) FROM events) - :window
                    AND worker = (SELECT n FROM workers WHERE address = :address AND instance = :instance)
                    AND move IN ('completed', 'retried', 'failed', 'lease_expired')
                ORDER BY id DESC LIMIT :limit) latest
            JOIN tasks ON tasks.seq = latest.seq ORDER BY latest.id DESC
        """
        rows = self._database.rows(
            sql, window=EVENTS_SEARCHED, address=worker.address, instance=worker.instance, limit=limit
        )
        return list(map(Attempt._make, rows))
