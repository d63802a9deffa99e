"""Queries about tasks and their history, including archived tasks."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Any

import orjson

from rendezvous.ledger.db.reading import MAX_PAGE_SIZE, parse_cursor
from rendezvous.ledger.models.ops import LedgerEvent
from rendezvous.ledger.models.views import ledger_event, pack, result_view, task_view, unpack
from rendezvous.ledger.readers.repaired_results import RepairedResultReader
from swarm.content.calls import CODE_KIND, name_function
from swarm.model import TERMINAL, JobId, Status, TaskId
from swarm.system.text.ids import PART_OF_ID
from swarm.wire import EventView, Page, TaskView


class TaskReader(RepairedResultReader):
    """The task queries of the ledger reader."""

    def task(self, task: TaskId, owner: str | None = None, *, now: float | None = None) -> TaskView | None:
        """Return a task, or None if it doesn't exist or belongs to another owner.

        Args:
            task: the task ID.
            owner: the caller, or None for an operator.
            now: the current ledger time. Without it, the view omits the remaining lease time.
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
        """Return a page of tasks, ordered by job and then by submission.

        Raises:
            MalformedInput: the cursor is invalid.
        """
        limit = min(limit, MAX_PAGE_SIZE)
        from_job, after = parse_cursor(cursor, 2) if cursor is not None else (0, 0)
        status_value = None if status is None else status.value
        rows: list[Any] = []
        for number in self._jobs_with(owner, job, status_value, from_job=from_job, limit=limit + 2):
            # Without a limit in each branch, PostgreSQL sorts the whole job.
            sql = """
                SELECT * FROM (
                    SELECT id, job, seq FROM tasks
                    WHERE job = :job AND seq > :after AND (status = :status OR :status IS NULL)
                    ORDER BY seq LIMIT :limit) live
                UNION ALL SELECT * FROM (
                    SELECT id, job, seq FROM archive
                    WHERE job = :job AND seq > :after AND (status = :status OR :status IS NULL)
                    ORDER BY seq LIMIT :limit) archived
                ORDER BY seq LIMIT :limit
            """
            rows += self._database.rows(
                sql,
                job=number,
                after=after if number == from_job else 0,
                status=status_value,
                limit=limit + 1 - len(rows),
            )
            if len(rows) > limit:
                break
        last = rows[limit - 1] if len(rows) > limit else None
        return Page(
            items=tuple(self._task_views([row.id for row in rows[:limit]], now=now)),
            next=None if last is None else f"{last.job}.{last.seq}",
        )

    def find_tasks(self, id_suffix: str, owner: str | None, *, now: float) -> list[TaskView]:
        """Return the tasks whose IDs end with a short ID. This scans the indexes of all IDs."""
        if not PART_OF_ID.fullmatch(id_suffix):
            return []
        sql = "SELECT id FROM tasks WHERE id LIKE :pattern UNION ALL SELECT id FROM archive WHERE id LIKE :pattern"
        ids = sorted({row.id for row in self._database.rows(sql, pattern=f"%{id_suffix}")})
        return [view for view in self._task_views(ids, now=now) if owner in (None, view.owner)]

    def foreign_tasks(self, tasks: Sequence[TaskId], owner: str) -> list[TaskView]:
        """Return those of the tasks that belong to another owner."""
        sql = """
            SELECT id FROM tasks WHERE id IN (SELECT value FROM json_each(:tasks))
                AND (SELECT owner FROM jobs WHERE n = tasks.job) <> :owner
            UNION ALL SELECT id FROM archive WHERE id IN (SELECT value FROM json_each(:tasks))
                AND (SELECT owner FROM jobs WHERE n = archive.job) <> :owner
        """
        ids = [row.id for row in self._database.rows(sql, tasks=list(tasks), owner=owner)]
        return self._task_views(ids, now=None) if ids else []

    def finished_tasks(self, job: JobId, cursor: str | None, limit: int, status: Status | None = None) -> Page:
        """Return the finished tasks among the next ``limit`` tasks of a job, with the same cursor as ``tasks``.

        Raises:
            MalformedInput: the cursor is invalid.
        """
        # Without a limit in each branch, PostgreSQL sorts the whole job. With a join, it may read every body.
        sql = """
            SELECT page.*, (SELECT body FROM task_bodies WHERE seq = page.seq) AS body, NULL AS record FROM (
                SELECT seq, job, id, status, result, reason, detail, finished_at,
                    CASE WHEN status = 'failed' THEN (SELECT report FROM task_bodies WHERE seq = tasks.seq) END
                        AS report,
                    CASE WHEN status = 'failed' THEN (SELECT address FROM workers WHERE n = worker) END AS address,
                    (SELECT demands.key FROM lanes JOIN demands ON demands.n = demand WHERE lanes.n = tasks.lane) AS key
                FROM tasks
                WHERE job = (SELECT n FROM jobs WHERE id = :job) AND seq > :after
                    AND (status = :status OR :status IS NULL) ORDER BY seq LIMIT :limit
            ) page
            UNION ALL SELECT seq, job, id, status, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, record FROM (
                SELECT seq, job, id, status, record FROM archive
                WHERE job = (SELECT n FROM jobs WHERE id = :job) AND seq > :after
                    AND (status = :status OR :status IS NULL) ORDER BY seq LIMIT :limit) archived
            ORDER BY seq LIMIT :limit
        """
        limit, after = min(limit, MAX_PAGE_SIZE), 0 if cursor is None else parse_cursor(cursor, 2)[1]
        rows = self._database.rows(sql, job=job, after=after, limit=limit + 1, status=status and status.value)
        finished = (
            row if row.record is None else unpack(row.record)[0] for row in rows[:limit] if row.status in TERMINAL
        )
        last = rows[limit - 1] if len(rows) > limit else None
        views = self.use_repaired_results([*map(result_view, finished)])
        return Page(items=views, next=None if last is None else f"{last.job}.{last.seq}")

    def failed_for(self, job: JobId, reason: str, cursor: str | None, limit: int) -> Page:
        """Return a page of a job's tasks that failed for a reason, in submission order.

        Raises:
            MalformedInput: the cursor is invalid.
        """
        sql = """
            SELECT id, seq FROM tasks
            WHERE job = (SELECT n FROM jobs WHERE id = :job) AND status = 'failed' AND reason = :reason AND seq > :after
            ORDER BY seq LIMIT :limit
        """
        after = 0 if cursor is None else parse_cursor(cursor, 1)[0]
        rows = self._database.rows(sql, job=job, reason=reason, after=after, limit=limit + 1)
        return Page(
            items=tuple(self._task_views([row.id for row in rows[:limit]], now=None)),
            next=str(rows[limit - 1].seq) if len(rows) > limit else None,
        )

    def cursor_at(self, task: TaskId) -> str | None:
        """Return the ``tasks`` cursor of the page that starts with this task, or None if it doesn't exist."""
        sql = "SELECT job, seq FROM tasks WHERE id = :task UNION ALL SELECT job, seq FROM archive WHERE id = :task"
        row = self._database.row(sql, task=task)
        return None if row is None else f"{row.job}.{row.seq - 1}"

    def _task_views(self, tasks: Sequence[TaskId], *, now: float | None) -> list[TaskView]:
        """Return views of current or archived tasks in the given order, omitting unknown IDs."""
        views = {row.id: task_view(row, now=now) for row in self._task_rows(tasks)}
        if len(views) < len(tasks):
            views |= {row.id: task_view(row, now=now) for row, _ in self._archived(tasks)}
        return [views[task] for task in tasks if task in views]

    def _task_rows(self, tasks: Sequence[TaskId]) -> list[Any]:
        """Return the rows for ``task_view`` in the given order, omitting unknown and archived tasks."""
        sql = """
            SELECT tasks.seq, tasks.id, tasks.status, tasks.priority, tasks.reward_wei, tasks.created_at,
                tasks.expires_at, tasks.wake_at, tasks.attempts, tasks.max_attempts, tasks.max_run_s, tasks.fence,
                tasks.via, tasks.lease_until, tasks.reason, tasks.detail, tasks.result, tasks.result_bytes,
                tasks.finished_at, tasks.accepted, tasks.on_chain, tasks.paid, tasks.refunded,
                jobs.id AS job_id, jobs.owner, hosts.host, demands.key, workers.address, workers.instance,
                task_bodies.body, task_bodies.dedupe, task_bodies.dedupe_ttl_s, task_bodies.report, tasks.granted_at
            FROM tasks
            JOIN task_bodies ON task_bodies.seq = tasks.seq
            JOIN jobs ON jobs.n = tasks.job
            JOIN lanes ON lanes.n = tasks.lane
            JOIN hosts ON hosts.n = lanes.host
            JOIN demands ON demands.n = lanes.demand
            LEFT JOIN workers ON workers.n = tasks.worker
            WHERE tasks.id IN (SELECT value FROM json_each(:tasks))
        """
        rows = self._database.rows(sql, tasks=list(tasks))
        by_id = {row.id: row for row in rows}
        return [by_id[task] for task in tasks if task in by_id]

    def _jobs_with(
        self, owner: str | None, job: JobId | None, status: str | None, *, from_job: int, limit: int
    ) -> list[int]:
        """Return the numbers of the jobs that have matching tasks, so that other jobs need not be scanned."""
        if job is not None:
            sql = """
                SELECT n FROM jobs
                WHERE id = :job AND n >= :from_job AND (owner = :owner OR :owner IS NULL) AND EXISTS (
                    SELECT 1 FROM job_counts WHERE job = n AND tasks > 0 AND (status = :status OR :status IS NULL))
            """
            rows = self._database.rows(sql, job=job, owner=owner, status=status, from_job=from_job)
        elif owner is not None:
            sql = """
                SELECT n FROM jobs
                WHERE owner = :owner AND n >= :from_job AND EXISTS (
                    SELECT 1 FROM job_counts WHERE job = n AND tasks > 0 AND (status = :status OR :status IS NULL))
                ORDER BY n LIMIT :limit
            """
            rows = self._database.rows(sql, owner=owner, status=status, from_job=from_job, limit=limit)
        else:
            sql = """
                SELECT n FROM jobs
                WHERE n >= :from_job AND EXISTS (
                    SELECT 1 FROM job_counts WHERE job = n AND tasks > 0 AND (status = :status OR :status IS NULL))
                ORDER BY n LIMIT :limit
            """
            rows = self._database.rows(sql, status=status, from_job=from_job, limit=limit)
        return [row.n for row in rows]

    def _archived(self, tasks: Iterable[TaskId]) -> Iterator[tuple[Any, list[EventView]]]:
        """Iterate over the row and history of each archived task among these IDs."""
        sql = """
            SELECT record FROM archive JOIN jobs ON jobs.n = archive.job
            WHERE archive.id IN (SELECT value FROM json_each(:tasks))
        """
        return (unpack(row.record) for row in self._database.rows(sql, tasks=list(tasks)))

    def history(self, task: TaskId) -> list[EventView]:
        """Return a task's events in order."""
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
        rows = self._database.rows(sql, task=task)
        return [EventView(**row._asdict()) for row in rows] or next(
            (events for _, events in self._archived([task])), []
        )

    def events_after(self, after: int, owner: str | None = None, limit: int = 1_000) -> list[EventView]:
        """Return the events after the given event ID, optionally for one owner only."""
        sql = """
            SELECT events.id, tasks.id AS task, events.n AS seq, move, source, target AS "to", actor AS "by",
                COALESCE(who, CASE WHEN actor = 'requester' THEN jobs.owner ELSE workers.address END) AS who,
                events.fence, events.reason, events.detail, events.at, jobs.id AS job
            FROM events
            JOIN tasks ON tasks.seq = events.seq
            JOIN jobs ON jobs.n = tasks.job
            LEFT JOIN workers ON workers.n = events.worker
            WHERE events.id > :after AND (jobs.owner = :owner OR :owner IS NULL)
            ORDER BY events.id LIMIT :limit
        """
        return [EventView(**row._asdict()) for row in self._database.rows(sql, after=after, owner=owner, limit=limit)]

    def ledger_events(self, after: int, through: int, limit: int) -> list[LedgerEvent]:
        """Return the events with ``after < ID <= through``, for delivering other roots' commits to listeners."""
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
            ORDER BY events.id LIMIT :limit
        """
        return list(map(ledger_event, self._database.rows(sql, after=after, through=through, limit=limit)))

    def last_event_id(self) -> int:
        """Return the ID of the last event, or 0."""
        # The counter never decreases, even if the newest events are deleted with their job.
        return self._database.row("SELECT max(value) AS id FROM counters WHERE name = 'event'").id or 0

    def nth_event_id(self, after: int, number: int) -> int | None:
        """Return the ID of the nth event after ``after``, or None if there are fewer. IDs have gaps."""
        sql = "SELECT id FROM events WHERE id > :after ORDER BY id LIMIT 1 OFFSET :skipped"
        rows = self._database.rows(sql, after=after, skipped=number - 1)
        return rows[0].id if rows else None

    def last_timestamp(self) -> float:
        """Return the time of the latest event or saved poll, or 0."""
        event = self._database.row("SELECT at FROM events ORDER BY id DESC LIMIT 1")
        worker = self._database.row("SELECT max(seen_at) AS at FROM workers")
        return max(0.0 if event is None else event.at, worker.at or 0.0)

    def existing(self, tasks: Iterable[TaskId]) -> frozenset[TaskId]:
        """Return the IDs that belong to existing, unarchived tasks."""
        rows = self._database.rows(
            "SELECT id FROM tasks WHERE id IN (SELECT value FROM json_each(:tasks))", tasks=list(tasks)
        )
        return frozenset(row.id for row in rows)

    def records_before(
        self, before: float, *, now: float, after: int, limit: int = 200
    ) -> tuple[dict[TaskId, bytes], int | None]:
        """Build archive records for a page of old finished tasks, in submission order.

        Failed tasks are excluded, as are tasks with a reward, a receipt or an unexpired dedupe key.

        Args:
            before: include only tasks that finished before this ledger time.
            now: the current ledger time.
            after: the cursor from the previous call, or 0 to start.
            limit: the page size.

        Returns:
            The records by task ID, and the next cursor, which is None on the last page.
        """
        sql = """
            SELECT tasks.id, tasks.seq, created_at, finished_at < :before AND status IN ('completed', 'cancelled')
                AND finished_at + dedupe_ttl_s < :now AND reward_wei = '0'
                AND (SELECT count(*) FROM receipts WHERE receipts.task = tasks.id) = 0 AS is_due
            FROM tasks JOIN task_bodies ON task_bodies.seq = tasks.seq
            WHERE tasks.seq > :after ORDER BY tasks.seq LIMIT :limit
        """
        page = self._database.rows(sql, after=after, before=before, now=now, limit=limit)
        rows = self._task_rows([row.id for row in page if row.is_due])
        has_more = len(page) == limit and page[-1].created_at < before  # later tasks are newer still
        return {row.id: pack(row, self.history(row.id)) for row in rows}, page[-1].seq if has_more else None

    def name_sent_functions(self, tasks: Collection[TaskId]) -> dict[TaskId, str]:
        """Return the function of each of these calls, which bring their code."""
        sql = """
            SELECT tasks.id, body FROM tasks JOIN task_bodies ON task_bodies.seq = tasks.seq
            WHERE tasks.id IN (SELECT value FROM json_each(:tasks))
        """
        rows = self._database.rows(sql, tasks=list(tasks))
        return {row.id: name_function(CODE_KIND, orjson.loads(row.body).get("spec", {})) for row in rows}
