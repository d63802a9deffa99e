"""A job's finished tasks in the order in which they finished.

A task's last event ID gives that order, so the cursor is an event ID and no index is needed.
"""

from __future__ import annotations

from typing import Final

from rendezvous.ledger.db.reading import Reader
from rendezvous.ledger.models.views import result_view
from swarm.model import JobId
from swarm.wire.jobs import Completions

#: The number of events, of all jobs, that one query scans.
EVENT_WINDOW: Final = 50_000


class CompletionReader(Reader):
    """The completion queries of the ledger reader."""

    def is_job_open(self, job: JobId, owner: str | None) -> bool:
        """Return True if a job is open and belongs to ``owner``. An owner of None matches every job."""
        row = self._database.row("SELECT owner FROM jobs WHERE id = :job AND is_open = 1", job=job)
        return row is not None and owner in (None, row.owner)

    def first_completion_cursor(self, job: JobId, *, newest: int) -> int | None:
        """Return the cursor before a job's first result, or None if some of its tasks have been archived.

        Args:
            job: the job ID.
            newest: the ID of the last event, read before this call.
        """
        sql = """
            SELECT (SELECT min(last_event + 0) FROM tasks WHERE job = n) AS first,
                (SELECT min(seq) FROM archive WHERE job = n) AS archived
            FROM jobs WHERE id = :job
        """
        row = self._database.row(sql, job=job)
        if row is None:
            return newest
        return None if row.archived is not None else newest if row.first is None else min(newest, row.first - 1)

    def completions(self, job: JobId, cursor: int, *, newest: int, limit: int) -> Completions:
        """Return the tasks that finished after event ``cursor``, up to event ``newest``."""
        # "+ 0" keeps the planner from scanning the job's tasks instead of the events.
        sql = """
            SELECT events.id AS event, tasks.seq, tasks.id, status, result, tasks.reason, tasks.detail, finished_at,
                body, report,
                CASE WHEN status = 'failed' THEN (SELECT address FROM workers WHERE n = tasks.worker) END AS address,
                (SELECT demands.key FROM lanes JOIN demands ON demands.n = demand WHERE lanes.n = tasks.lane) AS key
            FROM events JOIN tasks ON tasks.seq = events.seq JOIN task_bodies ON task_bodies.seq = tasks.seq
            WHERE events.id > :cursor AND events.id <= :through AND target IN ('completed', 'failed', 'cancelled')
                AND tasks.last_event + 0 = events.id + 0 AND tasks.job + 0 = (SELECT n FROM jobs WHERE id = :job)
            ORDER BY events.id LIMIT :limit
        """
        through = newest
        if newest - cursor > EVENT_WINDOW:  # a restore skips so many IDs that the window must start at an event
            first = self._database.row("SELECT min(id) AS id FROM events WHERE id > :cursor", cursor=cursor).id
            if first is not None:
                through = min(newest, first + EVENT_WINDOW)
        rows = self._database.rows(sql, job=job, cursor=cursor, through=through, limit=limit)
        cursor = rows[-1].event if len(rows) == limit else through
        return Completions(items=tuple(map(result_view, rows)), cursor=cursor, has_more=cursor < newest)
