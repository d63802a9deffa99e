"""Queries about the deliveries of scheduled runs."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

import attrs

from rendezvous.ledger.jobs.deliveries import READY
from rendezvous.ledger.readers.jobs import JobReader
from swarm.model import JobId
from swarm.protocol.deliveries import DeliveryState, DeliveryView, ScheduleOutput
from swarm.wire import decode

MAX_PROBLEMS: Final = 100
_VIEW: Final = "deliveries.job, deliveries.output, state, written, deliveries.detail, error"


@attrs.frozen(kw_only=True)
class DeliveryProblem:
    """A run that was not written in full. ``schedule`` is ``OWNER/NAME``."""

    schedule: str
    job: JobId
    delivery: DeliveryView


class DeliveryReader(JobReader):
    """The delivery queries of the ledger reader."""

    def list_ready_deliveries(self, *, now: float, limit: int) -> list[int]:
        """Return the job numbers of the deliveries that can be claimed, oldest first."""
        sql = f"SELECT deliveries.job {READY} ORDER BY deliveries.job LIMIT :limit"
        return [row.job for row in self._database.rows(sql, now=now, limit=limit)]

    def list_delivery_problems(self) -> list[DeliveryProblem]:
        """Return each schedule's oldest failing delivery, and its latest finished one if that may lack rows."""
        sql = f"""
            SELECT schedules.owner, schedules.name, jobs.id, {_VIEW}
            FROM schedules JOIN deliveries ON deliveries.job IN (
                (SELECT min(job) FROM deliveries
                    WHERE schedule = schedules.n AND wake_at IS NOT NULL AND state = 'failed'),
                (SELECT max(job) FROM deliveries WHERE schedule = schedules.n AND wake_at IS NULL))
            JOIN jobs ON jobs.n = deliveries.job
            WHERE schedules.output IS NOT NULL
                AND (state = 'failed'
                    OR (state IN ('incomplete', 'withheld') OR state = 'delivered' AND error IS NOT NULL)
                    AND paused_at IS NULL)
            ORDER BY deliveries.job LIMIT :limit
        """  # noqa: S608 -- only constants are interpolated
        return [
            DeliveryProblem(schedule=f"{row.owner}/{row.name}", job=row.id, delivery=_build_view(row, errors=True))
            for row in self._database.rows(sql, limit=MAX_PROBLEMS)
        ]

    def _find_undelivered_schedule(self, job: JobId) -> str | None:
        """Return the name of the schedule that has yet to write a job to its output, if any."""
        sql = """
            SELECT schedules.name FROM jobs JOIN deliveries ON deliveries.job = jobs.n
            JOIN schedules ON schedules.n = deliveries.schedule WHERE jobs.id = :job AND deliveries.wake_at IS NOT NULL
        """
        row = self._database.row(sql, job=job)
        return None if row is None else row.name

    def _count_undelivered(self, schedules: Iterable[int]) -> dict[int, tuple[int, int]]:
        """Return each schedule's number of open deliveries, and how many of them are failing."""
        sql = """
            SELECT schedule, count(*) AS runs, count(nullif(state, 'pending')) AS failing FROM deliveries
            WHERE wake_at IS NOT NULL AND schedule IN (SELECT value FROM json_each(:schedules)) GROUP BY schedule
        """
        return {row.schedule: (row.runs, row.failing) for row in self._database.rows(sql, schedules=list(schedules))}

    def _deliveries(self, jobs: Iterable[int], *, errors: bool) -> dict[int, DeliveryView]:
        sql = f"SELECT {_VIEW} FROM deliveries WHERE job IN (SELECT value FROM json_each(:jobs))"  # noqa: S608
        return {row.job: _build_view(row, errors=errors) for row in self._database.rows(sql, jobs=list(jobs))}


def _build_view(row: Any, *, errors: bool) -> DeliveryView:
    return DeliveryView(
        state=DeliveryState(row.state),
        location=decode(row.output, ScheduleOutput).location,
        rows=row.written,
        detail=row.detail,
        error=row.error if errors else None,
    )
