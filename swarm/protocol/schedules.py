"""Schedules as they cross the network: jobs that a root submits by itself, again and again."""

from __future__ import annotations

import enum
from typing import Annotated, Final

from msgspec import Meta

from swarm.wire import Answer, JobView, NameText, Request, Submission

__all__ = [
    "LEFT_OUT",
    "MAX_PARTS",
    "SCHEDULE_NAME",
    "AfterDowntime",
    "NewSchedule",
    "Overlap",
    "RunView",
    "ScheduleChange",
    "SchedulePart",
    "ScheduleView",
]

#: Why a run that was due didn't start, where that is no fault: ``RunView.reason`` in words.
LEFT_OUT: Final = {"overlap": "left out: the last one was still going", "missed": "missed: no root was running"}
#: Submissions of one run.
MAX_PARTS: Final = 100
#: Part of an address, a file's name, a word in a shell.
SCHEDULE_NAME: Final = r"^[A-Za-z0-9][A-Za-z0-9_.-]{0,63}$(?!\n)"
ScheduleName = Annotated[str, Meta(pattern=SCHEDULE_NAME)]
CronText = Annotated[str, Meta(min_length=1, max_length=200)]


class AfterDowntime(enum.StrEnum):
    """What becomes of runs that were missed while no root was there."""

    #: One run for all of them.
    ONCE = "once"
    SKIP = "skip"
    #: Each of them, one after another.
    ALL = "all"


class Overlap(enum.StrEnum):
    """What becomes of a run while the last one still goes."""

    SKIP = "skip"
    #: It begins once that has ended; further ones that are due meanwhile are one with it.
    WAIT = "wait"
    ALLOW = "allow"


class NewSchedule(Request, frozen=True):
    """A job that is submitted whenever it is due. Its ``submission`` names no job: each run is one."""

    name: ScheduleName
    cron: CronText
    submission: Submission
    timezone: NameText = "UTC"
    after_downtime: AfterDowntime = AfterDowntime.ONCE
    overlap: Overlap = Overlap.SKIP
    paused: bool = False


class ScheduleChange(Request, frozen=True):
    """What is to be another; what isn't said stays."""

    cron: CronText | None = None
    timezone: NameText | None = None
    after_downtime: AfterDowntime | None = None
    overlap: Overlap | None = None
    paused: bool | None = None
    #: Replaces all parts of the earlier one.
    submission: Submission | None = None


class SchedulePart(Request, frozen=True):
    """Further tasks of each run, where one submission can't hold them. The same number again replaces that part."""

    number: Annotated[int, Meta(ge=1, lt=MAX_PARTS)]
    submission: Submission


class RunView(Answer, frozen=True):
    """A run that was due, and what became of it. Times are Unix seconds of the ledger."""

    due_at: float
    #: When it was started, or found that it can't be.
    at: float
    job: JobView | None = None
    #: Why there is no job: ``missed``, ``overlap``, or a refusal's code.
    reason: str | None = None
    detail: str | None = None


class ScheduleView(Answer, frozen=True):
    """A schedule, its next run and its last one."""

    id: str
    name: str
    owner: str
    cron: str
    timezone: str
    after_downtime: AfterDowntime
    overlap: Overlap
    created_at: float
    #: None while it is paused, or where no day is such a one.
    next_at: float | None = None
    paused_at: float | None = None
    last_run: RunView | None = None
    #: That of the last run that was started.
    job: JobView | None = None
    #: What a run begins with: of its tasks the first, and nothing of what its requests carry. Only of a schedule that
    #: was asked for by itself.
    submission: Submission | None = None
