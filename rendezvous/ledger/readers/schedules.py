"""Reads of schedules: which are due, and how their runs went."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import msgspec

from rendezvous.ledger.db.reading import PAGE_MOST, numbers_of
from rendezvous.ledger.jobs.schedules import GOES, DueRun
from rendezvous.ledger.readers.jobs import JobReader
from swarm.protocol.schedules import AfterDowntime, Overlap, RunView, ScheduleView
from swarm.wire import Page, Submission

__all__ = ["ScheduleReader"]

#: Runs that are read at once, and the characters of their tasks, but for those of the last one.
RUNS_MOST: Final = 500
RUNS_CHARACTERS: Final = 16_000_000

DUE: Final = f"""
    SELECT schedules.n AS schedule, schedules.name, schedules.owner, due_at, charged, overlap, {GOES} AS last_goes,
        coalesce(part, 0) AS part, jobs.id AS job, wake_at,
        (SELECT submission FROM schedule_parts
            WHERE schedule = schedules.n AND schedule_parts.part = coalesce(schedules.part, 0)) AS submission,
        EXISTS (SELECT 1 FROM schedule_parts
            WHERE schedule = schedules.n AND schedule_parts.part = coalesce(schedules.part, 0) + 1) AS has_more
    FROM schedules LEFT JOIN jobs ON jobs.n = schedules.job AND schedules.part IS NOT NULL
"""  # noqa: S608 -- our own words
COLUMNS: Final = """
    schedules.n, schedules.id, schedules.name, schedules.owner, cron, timezone, after_downtime, overlap,
    schedules.created_at, paused_at, schedules.due_at, schedules.job,
    last.due_at AS last_due_at, last.at, last.job AS last_job, last.reason, last.detail
    FROM schedules LEFT JOIN schedule_runs AS last ON last.schedule = schedules.n
        AND last.due_at = (SELECT max(due_at) FROM schedule_runs WHERE schedule = schedules.n)
"""


class ScheduleReader(JobReader):
    """Schedules and their runs."""

    def next_wake(self) -> float | None:
        """When the next schedule is to be looked at, ledger seconds; None where none is."""
        row = self._database.row("SELECT min(wake_at) AS next FROM schedules WHERE wake_at IS NOT NULL")
        return None if row is None else row.next

    def due_runs(self, now: float) -> list[DueRun]:
        """Some of the runs that are due, those first that have been for longest."""
        sql = f"""
            SELECT * FROM (
                SELECT due.*, sum(length(submission)) OVER (ORDER BY wake_at, schedule) - length(submission) AS before
                FROM ({DUE} WHERE wake_at <= :now ORDER BY wake_at, schedules.n LIMIT :most) AS due) AS counted
            WHERE before <= :characters
        """  # noqa: S608 -- our own words
        found = self._database.rows(sql, now=now, most=RUNS_MOST, characters=RUNS_CHARACTERS)
        return [_due_run(row) for row in found]

    def run_by_hand(self, schedule: int) -> DueRun | None:
        """What a run of a schedule is now; None where it isn't there any more."""
        row = self._database.row(f"{DUE} WHERE schedules.n = :schedule", schedule=schedule)
        return None if row is None else _due_run(row)

    def failing_schedules(self) -> list[tuple[str, str, str]]:
        """Those whose last run couldn't be started, and that aren't paused: owner, name, and why."""
        sql = """
            SELECT owner, name, fault FROM schedules WHERE fault IS NOT NULL AND paused_at IS NULL ORDER BY n LIMIT 100
        """
        return [tuple(row) for row in self._database.rows(sql)]

    def schedule(self, key: str, *, caller: str, owner: str | None) -> tuple[int, ScheduleView] | None:
        """A schedule with its number; None where there is none.

        Args:
            key: its id, the name of one of the caller's, or ``OWNER/NAME``.
            caller: who asks.
            owner: whose are seen; None is all.
        """
        sql = f"""
            SELECT {COLUMNS} WHERE (schedules.name = :key AND schedules.owner = :caller)
                OR (schedules.id = :key AND (schedules.owner = :owner OR :owner IS NULL))
            ORDER BY schedules.id = :key LIMIT 1
        """
        named, slash, name = key.rpartition("/")
        if slash and owner in (None, named):
            caller, key = named, name
        row = self._database.row(sql, key=key, caller=caller, owner=owner)
        return None if row is None else (row.n, self._schedule_views([row])[0])

    def begins_with(self, schedule: int) -> Submission | None:
        """What a run of a schedule submits first, with one task; None where it isn't there any more."""
        sql = "SELECT submission FROM schedule_parts WHERE schedule = :schedule AND part = 0"
        part = self._database.row(sql, schedule=schedule)
        if part is None:
            return None
        submission = msgspec.json.decode(part.submission, type=Submission)
        return msgspec.structs.replace(submission, tasks=submission.tasks[:1])

    def schedules(self, owner: str | None, cursor: str | None, limit: int) -> Page:
        """Schedules, the oldest first.

        Raises:
            MalformedInput: the cursor isn't one of ours.
        """
        after = 0 if cursor is None else numbers_of(cursor, 1)[0]
        limit = min(limit, PAGE_MOST)
        sql = f"""
            SELECT {COLUMNS} WHERE schedules.n > :after AND (schedules.owner = :owner OR :owner IS NULL)
            ORDER BY schedules.n LIMIT :most
        """
        found = self._database.rows(sql, after=after, owner=owner, most=limit + 1)
        more = str(found[limit - 1].n) if len(found) > limit else None
        return Page(items=tuple(self._schedule_views(found[:limit])), next=more)

    def runs(self, schedule: int, cursor: str | None, limit: int) -> Page:
        """What became of a schedule's runs, the latest first.

        Raises:
            MalformedInput: the cursor isn't one of ours.
        """
        before = float("inf") if cursor is None else numbers_of(cursor, 1)[0] / 1_000_000
        limit = min(limit, PAGE_MOST)
        sql = """
            SELECT due_at, at, job, reason, detail FROM schedule_runs WHERE schedule = :schedule AND due_at < :before
            ORDER BY due_at DESC LIMIT :most
        """
        found = self._database.rows(sql, schedule=schedule, before=before, most=limit + 1)
        jobs = self._jobs(row.job for row in found[:limit] if row.job is not None)
        items = [
            RunView(due_at=row.due_at, at=row.at, job=jobs.get(row.job), reason=row.reason, detail=row.detail)
            for row in found[:limit]
        ]
        more = str(round(found[limit - 1].due_at * 1_000_000)) if len(found) > limit else None
        return Page(items=tuple(items), next=more)

    def _schedule_views(self, rows: Sequence[Any]) -> list[ScheduleView]:
        jobs = self._jobs(number for row in rows for number in (row.job, row.last_job) if number is not None)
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
                ),
            )
            for row in rows
        ]


def _due_run(row: Any) -> DueRun:
    run = {name: getattr(row, name) for name in DueRun.__struct_fields__}
    return DueRun(**run | {name: bool(run[name]) for name in ("charged", "last_goes", "has_more")})
