"""Schedules, as somebody with a key sees them.

    client.add_schedule("shop", "0 6 * * 1", tasks, timezone="Europe/Berlin")
    for view in client.schedules():
        print(view.name, view.next_at, view.job)

This is the part of ``swarm.client.Client`` that is about them.
"""

from __future__ import annotations

import re
import uuid
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any
from urllib.parse import quote

from swarm.api.connection import Connection
from swarm.api.submissions import chunks, of_new_job
from swarm.errors import MalformedInput
from swarm.model import JobId, Settle
from swarm.protocol.schedules import MAX_PARTS, SCHEDULE_NAME, AfterDowntime, Overlap, RunView, ScheduleView
from swarm.wire import AcceptedBy, CrawlRules, NewTask, OnDrop, RequestOptions, encode

__all__ = ["ScheduleCalls"]


class ScheduleCalls:
    """The calls; each may be repeated without harm."""

    _connection: Connection

    def schedules(self) -> Iterator[ScheduleView]:
        """The schedules of one's own (an operator: all), the oldest first."""
        return self._connection.paginate("/v1/schedules", ScheduleView)

    def schedule(self, name: str) -> ScheduleView:
        """One of one's own by its name; any that one sees by its id, or as ``OWNER/NAME``."""
        return self._connection.call("GET", _path(name), ScheduleView)

    def schedule_runs(self, name: str) -> Iterator[RunView]:
        """What became of the runs of a schedule, the latest first."""
        return self._connection.paginate(f"{_path(name)}/runs", RunView)

    def add_schedule(
        self,
        name: str,
        cron: str,
        tasks: Iterable[NewTask],
        *,
        timezone: str = "UTC",
        after_downtime: AfterDowntime = AfterDowntime.ONCE,
        overlap: Overlap = Overlap.SKIP,
        **asked: Any,
    ) -> ScheduleView:
        """Have a job submitted whenever it is due.

        Args:
            name: letters, digits, ``_``, ``.`` and ``-``. Its jobs are called so, too, unless there is a ``job_name``.
            cron: minute, hour, day of the month, month, day of the week; or ``@daily`` and its like.
            tasks: of each run.
            timezone: whose clock it goes by.
            after_downtime: what becomes of runs that were missed while no root was there.
            overlap: what becomes of a run while the last one still goes.
            asked: what ``submit`` takes of a new job: ``budget_wei``, ``settle``, ``crawl``, ``request``.

        Raises:
            MalformedInput: a schedule can't have this name.
            DoorRefused: there is one of this name, or no run could be made of it.
        """
        if not re.match(SCHEDULE_NAME, name):
            raise MalformedInput(f"{name!r} can't name a schedule: take letters, digits, _, . and -, such as my-shop")
        first, *rest = _parts(tasks, **asked)
        timing = {"cron": cron, "timezone": timezone, "after_downtime": after_downtime, "overlap": overlap}
        body = encode({"name": name, **timing, "submission": first, "paused": bool(rest)})
        view = self._connection.call("POST", "/v1/schedules", ScheduleView, body=body)
        return self._complete(name, rest, paused=False) if rest else view

    def change_schedule(
        self,
        name: str,
        *,
        cron: str | None = None,
        timezone: str | None = None,
        after_downtime: AfterDowntime | None = None,
        overlap: Overlap | None = None,
        paused: bool | None = None,
        tasks: Iterable[NewTask] | None = None,
        **asked: Any,
    ) -> ScheduleView:
        """Change when a schedule runs, pause it, or have it submit other tasks; what isn't said stays.

        Raises:
            DoorRefused: there is none, or no run could be made of it.
        """
        parts = [] if tasks is None else _parts(tasks, **asked)
        first, rest = next(iter(parts), None), parts[1:]
        if rest and paused is None:
            paused = self.schedule(name).paused_at is not None
        timing = {"cron": cron, "timezone": timezone, "after_downtime": after_downtime, "overlap": overlap}
        told = {**timing, "paused": True if rest else paused, "submission": first}
        body = encode({field: value for field, value in told.items() if value is not None})
        view = self._connection.call("POST", _path(name), ScheduleView, body=body)
        return self._complete(name, rest, paused=bool(paused)) if rest else view

    def _complete(self, name: str, rest: Sequence[Mapping[str, Any]], *, paused: bool) -> ScheduleView:
        """Send what the first submission can't hold; till then the schedule is paused, so that no run lacks it."""
        for number, submission in enumerate(rest, 1):
            body = encode({"number": number, "submission": submission})
            self._connection.call("POST", f"{_path(name)}/parts", dict[str, Any], body=body)
        return self.schedule(name) if paused else self.change_schedule(name, paused=False)

    def run_schedule(self, name: str) -> JobId:
        """Start a run now, besides those that are due; its job."""
        headers = {"Idempotency-Key": uuid.uuid4().hex}
        return str(self._connection.call("POST", f"{_path(name)}/run", dict[str, Any], headers=headers)["job"])

    def remove_schedule(self, name: str) -> None:
        """Delete a schedule; its jobs stay."""
        self._connection.call("DELETE", _path(name), dict[str, Any])


def _path(name: str) -> str:
    return f"/v1/schedules/{quote(name, safe='')}"


def _parts(
    tasks: Iterable[NewTask],
    *,
    job_name: str | None = None,
    budget_wei: int | None = None,
    settle: Settle | None = None,
    crawl: CrawlRules | None = None,
    request: RequestOptions | None = None,
    on_drop: OnDrop | None = None,
    acceptance: AcceptedBy | None = None,
) -> list[dict[str, Any]]:
    """The submissions of a run; the first makes its job."""
    told = of_new_job(
        name=job_name, budget_wei=budget_wei, settle=settle, crawl=crawl, on_drop=on_drop, acceptance=acceptance
    )
    carried = {} if request is None else {"request": request}
    parts = [{"tasks": chunk, **(told if number == 0 else {}), **carried} for number, chunk in enumerate(chunks(tasks))]
    if not parts:
        raise MalformedInput("a schedule without tasks")
    if len(parts) > MAX_PARTS:
        raise MalformedInput(f"a run of {len(parts)} submissions; at most {MAX_PARTS} are kept for a schedule")
    return parts
