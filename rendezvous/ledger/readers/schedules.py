"""Queries about schedules and their runs."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import msgspec

from rendezvous.ledger.db.reading import MAX_PAGE_SIZE, parse_cursor
from rendezvous.ledger.jobs.schedules import IS_RUNNING, DueRun
from rendezvous.ledger.readers.deliveries import DeliveryReader
from swarm.protocol.deliveries import ScheduleOutput
from swarm.protocol.schedules import AfterDowntime, Overlap, RunView, ScheduleView
from swarm.wire import Page, Submission

#: The limits on runs and on total submission size per read. The last run may exceed the size limit.
MAX_RUNS: Final = 500
MAX_RUN_CHARACTERS: Final = 16_000_000

DUE: Final = f"""
    SELECT schedules.n AS schedule, schedules.name, schedules.owner, due_at, overlap, {IS_RUNNING} AS
    last_goes,
        coalesce(part, 0) AS part, jobs.id AS job, wake_at,
        (SELECT submission FROM schedule_parts
            WHERE schedule = schedules.n AND schedule_parts.part = coalesce(schedules.part, 0)) AS submission,
        EXISTS (SELECT 1 FROM schedule_parts
            WHERE schedule = schedules.n AND schedule_parts.part = coalesce(schedules.part, 0) + 1) AS has_more
    FROM schedules LEFT JOIN jobs ON jobs.n = schedules.job AND schedules.part IS NOT NULL
"""  # noqa: S608 -- only constants are interpolated
COLUMNS: Final = """
    schedules.n, schedules.id, schedules.name, schedules.owner, cron, timezone, after_downtime, overlap,
    schedules.created_at, paused_at, schedules.due_at, schedules.job, schedules.output,
    last.due_at AS last_due_at, last.at, last.job AS last_job, last.reason, last.detail
    FROM schedules LEFT JOIN schedule_runs AS last ON last.schedule = schedules.n
        AND last.due_at = (SELECT max(due_at) FROM schedule_runs WHERE schedule = schedules.n)
"""


class ScheduleReader(DeliveryReader):
    """The schedule queries of the ledger reader."""

    def next_wake(self) -> float | None:
        """Return the ledger time at which a schedule next needs checking, if any."""
        row = self._database.row("SELECT min(wake_at) AS next FROM schedules WHERE wake_at IS NOT NULL")
        return None if row is None else row.next

    def due_runs(self, now: float) -> list[DueRun]:
        """Return a batch of due runs, most overdue first."""
        sql = f"""
            SELECT * FROM (
                SELECT due.*, sum(length(submission)) OVER (ORDER BY wake_at, schedule) - length(submission) AS before
                FROM ({DUE} WHERE wake_at <= :now ORDER BY wake_at, schedules.n LIMIT :limit) AS due) AS counted
            WHERE before <= :characters
        """  # noqa: S608 -- only constants are interpolated
        rows = self._database.rows(sql, now=now, limit=MAX_RUNS, characters=MAX_RUN_CHARACTERS)
        return [_due_run(row) for row in rows]

    def manual_run(self, schedule: int) -> DueRun | None:
        """Return the run that a manual trigger would start, or None if the schedule was deleted."""
        row = self._database.row(f"{DUE} WHERE schedules.n = :schedule", schedule=schedule)
        return None if row is None else _due_run(row)

    def failing_schedules(self) -> list[tuple[str, str, str]]:
        """Return the owner, name and error of unpaused schedules whose last run failed to start."""
        sql = """
            SELECT owner, name, fault FROM schedules WHERE fault IS NOT NULL AND paused_at IS NULL ORDER BY n LIMIT 100
        """
        return [tuple(row) for row in self._database.rows(sql)]

    def schedule(self, key: str, *, caller: str, owner: str | None) -> tuple[int, ScheduleView] | None:
        """Return a schedule's number and view, or None if it is not found.

        Args:
            key: a schedule ID, the name of one of the caller's schedules, or ``OWNER/NAME``.
            caller: the caller's name.
            owner: the owner whose schedules are visible, or None for all.
        """
        sql = f"""
            SELECT {COLUMNS} WHERE (schedules.name = :key AND schedules.owner = :caller)
                OR (schedules.id = :key AND (schedules.owner = :owner OR :owner IS NULL))
            ORDER BY schedules.id = :key LIMIT 1
        """
        key_owner, slash, name = key.rpartition("/")
        if slash and owner in (None, key_owner):
            caller, key = key_owner, name
        row = self._database.row(sql, key=key, caller=caller, owner=owner)
        return None if row is None else (row.n, self._schedule_views([row], errors=owner is None)[0])

    def first_submission(self, schedule: int) -> Submission | None:
        """Return a schedule's first submission with only its first task, or None if the schedule was deleted."""
        sql = "SELECT submission FROM schedule_parts WHERE schedule = :schedule AND part = 0"
        part = self._database.row(sql, schedule=schedule)
        if part is None:
            return None
        submission = msgspec.json.decode(part.submission, type=Submission)
        return msgspec.structs.replace(submission, tasks=submission.tasks[:1])

    def schedules(self, owner: str | None, cursor: str | None, limit: int) -> Page:
        """Return a page of schedules, oldest first.

        Raises:
            MalformedInput: the cursor is invalid.
        """
        after = 0 if cursor is None else parse_cursor(cursor, 1)[0]
        limit = min(limit, MAX_PAGE_SIZE)
        sql = f"""
            SELECT {COLUMNS} WHERE schedules.n > :after AND (schedules.owner = :owner OR :owner IS NULL)
            ORDER BY schedules.n LIMIT :limit
        """
        rows = self._database.rows(sql, after=after, owner=owner, limit=limit + 1)
        next_cursor = str(rows[limit - 1].n) if len(rows) > limit else None
        return Page(items=tuple(self._schedule_views(rows[:limit], errors=owner is None)), next=next_cursor)

    def runs(self, schedule: int, cursor: str | None, limit: int, *, errors: bool = False) -> Page:
        """Return a page of a schedule's runs, newest first. ``errors`` includes what only operators may see.

        Raises:
            MalformedInput: the cursor is invalid.
        """
        before = float("inf") if cursor is None else parse_cursor(cursor, 1)[0] / 1_000_000
        limit = min(limit, MAX_PAGE_SIZE)
        sql = """
            SELECT due_at, at, job, reason, detail FROM schedule_runs WHERE schedule = :schedule AND due_at < :before
            ORDER BY due_at DESC LIMIT :limit
        """
        rows = self._database.rows(sql, schedule=schedule, before=before, limit=limit + 1)
        jobs = self._jobs(row.job for row in rows[:limit] if row.job is not None)
        deliveries = self._deliveries(jobs, errors=errors)
        items = [
            RunView(
                due_at=row.due_at,
                at=row.at,
                job=jobs.get(row.job),
                reason=row.reason,
                detail=row.detail,
                delivery=deliveries.get(row.job),
            )
            for row in rows[:limit]
        ]
        next_cursor = str(round(rows[limit - 1].due_at * 1_000_000)) if len(rows) > limit else None
        return Page(items=tuple(items), next=next_cursor)

    def _schedule_views(self, rows: Sequence[Any], *, errors: bool) -> list[ScheduleView]:
        jobs = self._jobs(number for row in rows for number in (row.job, row.last_job) if number is not None)
        deliveries = self._deliveries(jobs, errors=errors)
        undelivered = self._count_undelivered(row.n for row in rows)
        return [
            ScheduleView(
                id=row.id,
                name=row.name,
                owner=row.owner,
                cron=row.cron,
                timezone=row.timezone,
                after_downtime=AfterDowntime(row.after_downtime),
                overlap=Overlap(row.overlap),
                created_at=row.created_at,
                next_at=row.due_at,
                paused_at=row.paused_at,
                job=jobs.get(row.job),
                last_run=None
                if row.at is None
                else RunView(
                    due_at=row.last_due_at,
                    at=row.at,
                    job=jobs.get(row.last_job),
                    reason=row.reason,
                    detail=row.detail,
                    delivery=deliveries.get(row.last_job),
                ),
                output=row.output and msgspec.json.decode(row.output, type=ScheduleOutput),
                undelivered=undelivered.get(row.n, (0, 0))[0],
                failing=undelivered.get(row.n, (0, 0))[1],
            )
            for row in rows
        ]


def _due_run(row: Any) -> DueRun:
    run = {name: getattr(row, name) for name in DueRun.__struct_fields__ if name != "charged"}
    run.update({name: bool(run[name]) for name in ("last_goes", "has_more")})
    return DueRun(**run)
