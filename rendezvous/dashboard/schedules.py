"""Schedule pages, and actions to pause, resume and run schedules."""

from __future__ import annotations

import re
from datetime import datetime
from functools import partial
from typing import Final

import msgspec

from rendezvous.api.requester.schedules import add, start_now
from rendezvous.api.resources import ApiServer
from rendezvous.dashboard.confirmation import Action, action_routes
from rendezvous.dashboard.page import Page, PageRequest, PageRoute, Redirect, page_url
from rendezvous.ledger.jobs.schedules import ChangeSchedule
from swarm.model import Refusal, RefusalCode
from swarm.protocol.schedules import SKIP_DESCRIPTIONS, NewSchedule, ScheduleView
from swarm.system.net.urls import host_of
from swarm.wire import LAST, Submission

PAGE_SIZE: Final = 100
MAX_RUNS: Final = 50


def format_local_time(at: float, view: ScheduleView) -> str:
    """Format a Unix time in the schedule's time zone."""
    from zoneinfo import ZoneInfo

    return datetime.fromtimestamp(at, ZoneInfo(view.timezone)).strftime("%a %H:%M %Z")


_RUN_CONTEXT: Final = {"local_time": format_local_time, "skip_reasons": SKIP_DESCRIPTIONS}


async def schedules(server: ApiServer, request: PageRequest) -> Page:
    """List schedules."""
    after = request.query("after") or None
    page = await server.ledger.read(lambda reader: reader.schedules(None, after, PAGE_SIZE))
    return Page("schedules.html", {"schedules": page.items, "next": page.next, **_RUN_CONTEXT})


async def schedule(server: ApiServer, request: PageRequest) -> Page | Refusal:
    """Show a schedule and its recent runs."""
    entry = await _find(server, request.path("id"))
    if isinstance(entry, Refusal):
        return entry
    number, view = entry
    runs, submission = await server.ledger.read(
        lambda reader: (reader.runs(number, None, MAX_RUNS, errors=True), reader.first_submission(number))
    )
    return Page("schedule.html", {"view": view, "submission": submission, "runs": runs.items, **_RUN_CONTEXT})


async def schedule_crawl(
    server: ApiServer, request: PageRequest, submission: Submission, *, cron: str, timezone: str
) -> Redirect | Refusal:
    """Schedule a crawl in which each run is compared with the previous one.

    Raises:
        MalformedInput: The cron expression or time zone is invalid.
    """
    rules = submission.crawl
    assert rules is not None  # noqa: S101 -- the form only submits crawls
    name = re.sub("[^A-Za-z0-9_.-]+", "-", submission.name or host_of(rules.start[0])).strip("-._")[:64]
    incremental = msgspec.structs.replace(submission, crawl=msgspec.structs.replace(rules, since=LAST))
    new = NewSchedule(name=name or "crawl", cron=cron, timezone=timezone or "UTC", submission=incremental)
    view = await add(server, request.call(new))
    return view if isinstance(view, Refusal) else Redirect(page_url("schedules", view.id), f"{view.name} is scheduled")


async def _find(server: ApiServer, key: str) -> tuple[int, ScheduleView] | Refusal:
    entry = await server.ledger.read(lambda reader: reader.schedule(key, caller="", owner=None))
    return entry or Refusal(RefusalCode.NOT_FOUND, "schedule not found")


async def _pause(paused: bool, server: ApiServer, request: PageRequest) -> str | Refusal:
    entry = await _find(server, request.form.get("schedule", ""))
    if isinstance(entry, Refusal):
        return entry
    operator, reason = request.caller.owner, request.form.get("why", "")
    refusal = await server.ledger.call(ChangeSchedule(schedule=entry[0], paused=paused, who=operator, why=reason))
    server.schedules_changed.set()
    return refusal or f"{'Paused' if paused else 'Resumed'}: {entry[1].name}"


async def _run(server: ApiServer, request: PageRequest) -> str | Refusal:
    entry = await _find(server, request.form.get("schedule", ""))
    if isinstance(entry, Refusal):
        return entry
    result = await start_now(server, entry[0], who=request.caller.owner, why=request.form.get("why", ""))
    if result is None:
        return Refusal(RefusalCode.NOT_FOUND, "schedule not found")
    return result if isinstance(result, Refusal) else f"{entry[1].name} has started"


SCHEDULE_ACTIONS: Final[tuple[PageRoute, ...]] = action_routes(
    Action(
        name="pause-schedule",
        fields=("schedule", "name"),
        button="Pause",
        title="Pause {name}?",
        description="No new runs will start. A run in progress will continue.",
        run=partial(_pause, True),
    ),
    Action(
        name="resume-schedule",
        fields=("schedule", "name"),
        button="Resume",
        title="Resume {name}?",
        description="The next run will start when it is due. Runs missed during the pause are skipped.",
        run=partial(_pause, False),
        requires_reason=False,
    ),
    Action(
        name="run-schedule",
        fields=("schedule", "name"),
        button="Run now",
        title="Run {name} now?",
        description="An extra run will start immediately. Scheduled runs are not affected.",
        run=_run,
        requires_reason=False,
    ),
)
