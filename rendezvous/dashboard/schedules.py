"""Schedules: when each runs next, how its last runs went, and the buttons that pause and start them."""

from __future__ import annotations

import re
from datetime import datetime
from functools import partial
from typing import Final

import msgspec

from rendezvous.api.requester.schedules import add, start_now
from rendezvous.api.resources import Door
from rendezvous.dashboard.confirmation import Action, confirmed
from rendezvous.dashboard.page import Page, PageRequest, PageRoute, Redirect, address
from rendezvous.ledger.jobs.schedules import ChangeSchedule
from swarm.model import Refusal, RefusalCode
from swarm.protocol.schedules import LEFT_OUT, NewSchedule, ScheduleView
from swarm.urls.canonical import host_of
from swarm.wire import LAST, Submission

A_PAGE: Final = 100
RUNS_SHOWN: Final = 50


def there(at: float, view: ScheduleView) -> str:
    """A moment as clocks of the schedule's time zone show it."""
    from zoneinfo import ZoneInfo

    return datetime.fromtimestamp(at, ZoneInfo(view.timezone)).strftime("%a %H:%M %Z")


async def schedules(door: Door, request: PageRequest) -> Page:
    """All schedules."""
    after = request.query("after") or None
    found = await door.ledger.read(lambda reader: reader.schedules(None, after, A_PAGE))
    return Page("schedules.html", {"found": found.items, "next": found.next, "there": there, "left_out": LEFT_OUT})


async def schedule(door: Door, request: PageRequest) -> Page | Refusal:
    """One schedule and its last runs."""
    found = await _find(door, request.path("id"))
    if isinstance(found, Refusal):
        return found
    number, view = found
    runs, submission = await door.ledger.read(
        lambda reader: (reader.runs(number, None, RUNS_SHOWN), reader.begins_with(number))
    )
    values = {"view": view, "submission": submission, "runs": runs.items, "there": there, "left_out": LEFT_OUT}
    return Page("schedule.html", values)


async def schedule_crawl(
    door: Door, request: PageRequest, submission: Submission, *, cron: str, timezone: str
) -> Redirect | Refusal:
    """Have a crawl run by itself; each run is compared with the one before.

    Raises:
        MalformedInput: the cron line or the time zone can't be read.
    """
    rules = submission.crawl
    assert rules is not None  # noqa: S101 -- it is a crawl's
    name = re.sub("[^A-Za-z0-9_.-]+", "-", submission.name or host_of(rules.start[0])).strip("-._")[:64]
    compared = msgspec.structs.replace(submission, crawl=msgspec.structs.replace(rules, since=LAST))
    new = NewSchedule(name=name or "crawl", cron=cron, timezone=timezone or "UTC", submission=compared)
    view = await add(door, request.call(new))
    return view if isinstance(view, Refusal) else Redirect(address("schedules", view.id), f"{view.name} is scheduled")


async def _find(door: Door, key: str) -> tuple[int, ScheduleView] | Refusal:
    found = await door.ledger.read(lambda reader: reader.schedule(key, caller="", owner=None))
    return found or Refusal(RefusalCode.NOT_FOUND, "this schedule isn't there any more")


async def _pause(paused: bool, door: Door, request: PageRequest) -> str | Refusal:
    found = await _find(door, request.form.get("schedule", ""))
    if isinstance(found, Refusal):
        return found
    who, why = request.caller.owner, request.form.get("why", "")
    refusal = await door.ledger.call(ChangeSchedule(schedule=found[0], paused=paused, who=who, why=why))
    door.schedules_changed.set()
    return refusal or f"{'Paused' if paused else 'Resumed'}: {found[1].name}"


async def _run(door: Door, request: PageRequest) -> str | Refusal:
    found = await _find(door, request.form.get("schedule", ""))
    if isinstance(found, Refusal):
        return found
    answer = await start_now(door, found[0], who=request.caller.owner, why=request.form.get("why", ""))
    if answer is None:
        return Refusal(RefusalCode.NOT_FOUND, "this schedule isn't there any more")
    return answer if isinstance(answer, Refusal) else f"{found[1].name} has started"


SCHEDULES: Final[tuple[PageRoute, ...]] = (
    PageRoute(path="/schedules", handler=schedules, live=True, tab="Schedules"),
    PageRoute(path="/schedules/{id}", handler=schedule, live=True),
    *confirmed(
        Action(
            name="pause-schedule",
            fields=("schedule", "name"),
            button="Pause",
            title="Pause {name}?",
            explains="It starts no more runs. What runs goes on.",
            run=partial(_pause, True),
        ),
        Action(
            name="resume-schedule",
            fields=("schedule", "name"),
            button="Resume",
            title="Resume {name}?",
            explains="Its next run comes when it is due; those of the pause aren't made up for.",
            run=partial(_pause, False),
            needs_why=False,
        ),
        Action(
            name="run-schedule",
            fields=("schedule", "name"),
            button="Run now",
            title="Run {name} now?",
            explains="A run starts at once, besides those that are due.",
            run=_run,
            needs_why=False,
        ),
    ),
)
