"""Reads of tasks and of their history, archived ones included."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from rendezvous.ledger.db.reading import PAGE_MOST, Reader, numbers_of
from rendezvous.ledger.models.ops import LedgerEvent
from rendezvous.ledger.models.views import exported, ledger_event, pack, task_view, unpack
from swarm.model import JobId, Status, TaskId
from swarm.wire import EventView, Page, TaskView

__all__ = ["TaskReader"]


class TaskReader(Reader):
    """Tasks, and what happened to them."""

    def task(self, task: TaskId, owner: str | None = None, *, now: float | None = None) -> TaskView | None:
        """One task; None where it doesn't exist or isn't the owner's.

        Args:
            task: its id.
            owner: who asks; None is the operator.
            now: ledger time, for what is left of a lease; None leaves that out.
        """
        view = next(iter(self._task_views([task], now=now)), None)
        return view if view is None or owner in (None, view.owner) else None

    def tasks(
        self,
        owner: str | None = None,
        job: JobId | None = None,
        status: Status | None = None,
        cursor: str | None = None,
        limit: int = 100,
        *,
        now: float | None = None,
    ) -> Page:
        """Tasks job by job, in the order of their submission.

        Raises:
            MalformedInput: the cursor isn't one of ours.
        """
        limit = min(limit, PAGE_MOST)
        from_job, after = numbers_of(cursor, 2) if cursor is not None else (0, 0)
        wanted = None if status is None else status.value
        found: list[Any] = []
        for number in self._jobs_with(owner, job, wanted, from_job=from_job, limit=limit + 2):
            sql = """
                SELECT id, job, seq FROM tasks
                WHERE job = :job AND seq > :after AND (status = :status OR :status IS NULL)
                UNION ALL SELECT id, job, seq FROM archive
                WHERE job = :job AND seq > :after AND (status = :status OR :status IS NULL)
                ORDER BY seq LIMIT :most
            """
            found += self._database.rows(
                sql, job=number, after=after if number == from_job else 0, status=wanted, most=limit + 1 - len(found)
            )
            if len(found) > limit:
                break
        last = found[limit - 1] if len(found) > limit else None
        return Page(
            items=tuple(self._task_views([row.id for row in found[:limit]], now=now)),
            next=None if last is None else f"{last.job}.{last.seq}",
        )

    def failed_for(self, job: JobId, reason: str, cursor: str | None, limit: int) -> Page:
        """Tasks of a job that failed for a reason, in the order of their submission.

        Raises:
            MalformedInput: the cursor isn't one of ours.
        """
        sql = """
            SELECT id, seq FROM tasks
            WHERE job = (SELECT n FROM jobs WHERE id = :job) AND status = 'failed' AND reason = :reason AND seq > :after
            ORDER BY seq LIMIT :most
        """
        after = 0 if cursor is None else numbers_of(cursor, 1)[0]
        found = self._database.rows(sql, job=job, reason=reason, after=after, most=limit + 1)
        return Page(
            items=tuple(self._task_views([row.id for row in found[:limit]], now=None)),
            next=str(found[limit - 1].seq) if len(found) > limit else None,
        )

    def before(self, task: TaskId) -> str | None:
        """The cursor of ``tasks`` by which a page of its job begins with this task; None where it doesn't exist."""
        sql = "SELECT job, seq FROM tasks WHERE id = :task UNION ALL SELECT job, seq FROM archive WHERE id = :task"
        row = self._database.row(sql, task=task)
        return None if row is None else f"{row.job}.{row.seq - 1}"

    def _task_views(self, tasks: Sequence[TaskId], *, now: float | None) -> list[TaskView]:
        """These tasks, archived or not, in the order that they are named in; one that doesn't exist is left out."""
        found = {row.id: task_view(row, now=now) for row in self._task_rows(tasks)}
        if len(found) < len(tasks):
            found |= {row.id: task_view(row, now=now) for row, _ in self._archived(tasks)}
        return [found[task] for task in tasks if task in found]

    def _task_rows(self, tasks: Sequence[TaskId]) -> list[Any]:
        """What the views of tasks say, in the order that they are named in; one that is gone is left out."""
        sql = """
            SELECT tasks.seq, tasks.id, tasks.status, tasks.priority, tasks.reward_wei, tasks.created_at,
                tasks.expires_at, tasks.wake_at, tasks.attempts, tasks.max_attempts, tasks.max_run_s, tasks.fence,
                tasks.via, tasks.lease_until, tasks.reason, tasks.detail, tasks.result, tasks.result_bytes,
                tasks.finished_at, tasks.accepted, tasks.on_chain, tasks.paid, tasks.refunded,
                jobs.id AS job_id, jobs.owner, hosts.host, demands.key, workers.address, workers.instance,
                task_bodies.body, task_bodies.dedupe, task_bodies.dedupe_ttl_s
            FROM tasks
            JOIN task_bodies ON task_bodies.seq = tasks.seq
            JOIN jobs ON jobs.n = tasks.job
            JOIN lanes ON lanes.n = tasks.lane
            JOIN hosts ON hosts.n = lanes.host
            JOIN demands ON demands.n = lanes.demand
            LEFT JOIN workers ON workers.n = tasks.worker
            WHERE tasks.id IN (SELECT value FROM json_each(:tasks))
        """
        found = self._database.rows(sql, tasks=list(tasks))
        by_id = {row.id: row for row in found}
        return [by_id[task] for task in tasks if task in by_id]

    def _jobs_with(
        self, owner: str | None, job: JobId | None, status: str | None, *, from_job: int, limit: int
    ) -> list[int]:
        """The numbers of jobs that have such tasks, by the kept counts: none is looked through in vain."""
        if job is not None:
            sql = """
                SELECT n FROM jobs
                WHERE id = :job AND n >= :from_job AND (owner = :owner OR :owner IS NULL) AND EXISTS (
                    SELECT 1 FROM job_counts WHERE job = n AND tasks > 0 AND (status = :status OR :status IS NULL))
            """
            found = self._database.rows(sql, job=job, owner=owner, status=status, from_job=from_job)
        elif owner is not None:
            sql = """
                SELECT n FROM jobs
                WHERE owner = :owner AND n >= :from_job AND EXISTS (
                    SELECT 1 FROM job_counts WHERE job = n AND tasks > 0 AND (status = :status OR :status IS NULL))
                ORDER BY n LIMIT :most
            """
            found = self._database.rows(sql, owner=owner, status=status, from_job=from_job, most=limit)
        else:
            sql = """
                SELECT n FROM jobs
                WHERE n >= :from_job AND EXISTS (
                    SELECT 1 FROM job_counts WHERE job = n AND tasks > 0 AND (status = :status OR :status IS NULL))
                ORDER BY n LIMIT :most
            """
            found = self._database.rows(sql, status=status, from_job=from_job, most=limit)
        return [row.n for row in found]

    def _archived(self, tasks: Iterable[TaskId]) -> Iterator[tuple[Any, list[EventView]]]:
        """The rows and histories of those of these tasks that are archived."""
        sql = "SELECT record FROM archive WHERE id IN (SELECT value FROM json_each(:tasks))"
        return (unpack(row.record) for row in self._database.rows(sql, tasks=list(tasks)))

    def history(self, task: TaskId) -> list[EventView]:
        """All that happened to a task, in order."""
        sql = """
            WITH RECURSIVE chain(id, previous) AS (
                SELECT events.id, events.previous
                FROM tasks JOIN events ON events.id = tasks.last_event WHERE tasks.id = :task
                UNION ALL
                SELECT earlier.id, earlier.previous FROM chain JOIN events earlier ON earlier.id = chain.previous
            )
            SELECT events.id, tasks.id AS task, events.n AS seq, move, source, target AS "to", actor AS "by",
                COALESCE(who, CASE WHEN actor = 'requester' THEN jobs.owner ELSE workers.address END) AS who,
                events.fence, events.reason, events.detail, events.at, jobs.id AS job
            FROM chain
            JOIN events ON events.id = chain.id
            JOIN tasks ON tasks.seq = events.seq
            JOIN jobs ON jobs.n = tasks.job
            LEFT JOIN workers ON workers.n = events.worker
            ORDER BY events.n
        """
        found = self._database.rows(sql, task=task)
        return [EventView(**row._asdict()) for row in found] or next(
            (events for _, events in self._archived([task])), []
        )

    def events_after(self, after: int, owner: str | None = None, limit: int = 1_000) -> list[EventView]:
        """The history of all tasks, or of an owner's, after an event."""
        sql = """
            SELECT events.id, tasks.id AS task, events.n AS seq, move, source, target AS "to", actor AS "by",
                COALESCE(who, CASE WHEN actor = 'requester' THEN jobs.owner ELSE workers.address END) AS who,
                events.fence, events.reason, events.detail, events.at, jobs.id AS job
            FROM events
            JOIN tasks ON tasks.seq = events.seq
            JOIN jobs ON jobs.n = tasks.job
            LEFT JOIN workers ON workers.n = events.worker
            WHERE events.id > :after AND (jobs.owner = :owner OR :owner IS NULL)
            ORDER BY events.id LIMIT :most
        """
        return [EventView(**row._asdict()) for row in self._database.rows(sql, after=after, owner=owner, most=limit)]

    def ledger_events(self, after: int, through: int, limit: int) -> list[LedgerEvent]:
        """The history after one event up to another, as listeners get it: what other roots committed."""
        sql = """
            SELECT events.id, tasks.id AS task, events.n, move, source, target, actor, who, events.fence, events.reason,
                events.detail, events.at, workers.address, workers.instance, jobs.id AS job, jobs.owner, demands.key,
                hosts.host, tasks.priority, tasks.reward_wei, tasks.created_at
            FROM events
            JOIN tasks ON tasks.seq = events.seq
            JOIN jobs ON jobs.n = tasks.job
            JOIN lanes ON lanes.n = tasks.lane
            JOIN demands ON demands.n = lanes.demand
            JOIN hosts ON hosts.n = lanes.host
            LEFT JOIN workers ON workers.n = events.worker
            WHERE events.id > :after AND events.id <= :through
            ORDER BY events.id LIMIT :most
        """
        return list(map(ledger_event, self._database.rows(sql, after=after, through=through, most=limit)))

    def last_event_id(self) -> int:
        """The number of the last event; 0 before the first."""
        return self._database.row("SELECT max(id) AS id FROM events").id or 0

    def last_moment(self) -> float:
        """The latest moment that is written: of the last event, or of a worker's last turn; 0 before the first."""
        event = self._database.row("SELECT at FROM events ORDER BY id DESC LIMIT 1")
        worker = self._database.row("SELECT max(seen_at) AS at FROM workers")
        return max(0.0 if event is None else event.at, worker.at or 0.0)

    def export_pending(self, after: int, *, now: float) -> tuple[list[dict[str, Any]], int | None]:
        """A page of the tasks that wait for a worker or for their time, each with its ``id``, ``job`` and ``owner``.

        Args:
            after: the place (of an earlier call) to go on from; 0 is the beginning.
            now: ledger time, seconds.

        Returns:
            The tasks as in a submission, and the place of the next page; None where this was the last.
        """
        sql = """
            SELECT id, seq FROM tasks WHERE seq > :after AND status IN ('pending', 'waiting')
            ORDER BY seq LIMIT :most
        """
        found = self._database.rows(sql, after=after, most=PAGE_MOST)
        tasks = [exported(row, now=now) for row in self._task_rows([row.id for row in found])]
        return tasks, found[-1].seq if len(found) == PAGE_MOST else None

    def existing(self, tasks: Iterable[TaskId]) -> frozenset[TaskId]:
        """Those of these tasks that the ledger has."""
        found = self._database.rows(
            "SELECT id FROM tasks WHERE id IN (SELECT value FROM json_each(:tasks))", tasks=list(tasks)
        )
        return frozenset(row.id for row in found)

    def records_before(
        self, before: float, *, now: float, after: int, limit: int = 200
    ) -> tuple[dict[TaskId, bytes], int | None]:
        """What the archive is to keep of tasks that ended before a ledger time, in order of submission.

        Tasks that failed aren't among them, nor those with a reward, a receipt or a dedupe key that still holds.

        Args:
            before: ledger time, seconds.
            now: ledger time, seconds.
            after: the place (of an earlier call) to go on from; 0 is the beginning.
            limit: the most tasks.

        Returns:
            Each task's record, and the place to go on from; None where there are no more.
        """
        sql = """
            SELECT tasks.id FROM tasks JOIN task_bodies ON task_bodies.seq = tasks.seq
            WHERE tasks.seq > :after AND tasks.finished_at < :before AND tasks.status IN ('completed', 'cancelled')
                AND tasks.finished_at + task_bodies.dedupe_ttl_s < :now AND tasks.reward_wei = '0'
                AND NOT EXISTS (SELECT 1 FROM receipts WHERE receipts.task = tasks.id)
            ORDER BY tasks.seq LIMIT :most
        """
        found = self._database.rows(sql, after=after, before=before, now=now, most=limit)
        rows = self._task_rows([row.id for row in found])
        return {row.id: pack(row, self.history(row.id)) for row in rows}, rows[-1].seq if len(rows) == limit else None
