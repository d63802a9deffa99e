"""API messages for schedules, which are recurring jobs that the root submits."""

from __future__ import annotations

import enum
from typing import Annotated, Final

from msgspec import Meta

from swarm.protocol.deliveries import DeliveryState, DeliveryView, ScheduleOutput
from swarm.system.text.counts import number_of
from swarm.wire import JobView, NameText, Request, Response, Submission

#: Descriptions of the ``RunView.reason`` values that are not errors.
SKIP_DESCRIPTIONS: Final = {
    "overlap": "skipped: the previous run was still in progress",
    "missed": "missed: no root was running",
}
#: The maximum number of submissions per run.
MAX_PARTS: Final = 100
#: Safe to use in URLs, file names and shell commands.
SCHEDULE_NAME: Final = r"^[A-Za-z0-9][A-Za-z0-9_.-]{0,63}$(?!\n)"
ScheduleName = Annotated[str, Meta(pattern=SCHEDULE_NAME)]
CronText = Annotated[str, Meta(min_length=1, max_length=200)]


class AfterDowntime(enum.StrEnum):
    """The policy for runs that were missed while no root was running."""

    #: Start a single catch-up run.
    ONCE = "once"
    SKIP = "skip"
    #: Start every missed run, one after another.
    ALL = "all"


class Overlap(enum.StrEnum):
    """The policy for a run that is due while the previous one is in progress."""

    SKIP = "skip"
    #: Start when the previous run finishes. Further runs that become due meanwhile are merged into one.
    WAIT = "wait"
    ALLOW = "allow"


class NewSchedule(Request, frozen=True):
    """A recurring job. Each run creates a new job, so ``submission`` must not set ``job``."""

    name: ScheduleName
    cron: CronText
    submission: Submission
    timezone: NameText = "UTC"
    after_downtime: AfterDowntime = AfterDowntime.ONCE
    overlap: Overlap = Overlap.SKIP
    paused: bool = False
    output: ScheduleOutput | None = None


class ScheduleChange(Request, frozen=True):
    """A partial update of a schedule. Omitted fields are unchanged."""

    cron: CronText | None = None
    timezone: NameText | None = None
    after_downtime: AfterDowntime | None = None
    overlap: Overlap | None = None
    paused: bool | None = None
    #: Replaces the existing submission and all its parts.
    submission: Submission | None = None
    #: Also applies to runs that have not been delivered yet.
    output: ScheduleOutput | None = None
    #: Remove the output, and abandon the runs that have not been delivered yet.
    no_output: bool = False


class SchedulePart(Request, frozen=True):
    """Additional tasks for a schedule that is too large for one submission. Reusing a number replaces that part."""

    number: Annotated[int, Meta(ge=1, lt=MAX_PARTS)]
    submission: Submission


class RunView(Response, frozen=True):
    """A scheduled run and its outcome. Times are Unix timestamps from the ledger's clock."""

    due_at: float
    #: The time when the run was started, skipped or rejected.
    at: float
    job: JobView | None = None
    #: The reason there is no job: ``missed``, ``overlap`` or an error code.
    reason: str | None = None
    detail: str | None = None
    #: None if the schedule had no output.
    delivery: DeliveryView | None = None


class ScheduleView(Response, frozen=True):
    """A schedule with its next and most recent runs."""

    id: str
    name: str
    owner: str
    cron: str
    timezone: str
    after_downtime: AfterDowntime
    overlap: Overlap
    created_at: float
    #: None if the schedule is paused or its cron expression never matches.
    next_at: float | None = None
    paused_at: float | None = None
    last_run: RunView | None = None
    #: The job of the most recently started run.
    job: JobView | None = None
    #: The submission, reduced to its first task and without request options. Omitted from lists.
    submission: Submission | None = None
    output: ScheduleOutput | None = None
    #: The number of runs that have yet to be written to the output, including those in progress.
    undelivered: int = 0
    #: The number of those runs whose last attempt failed.
    failing: int = 0

    @property
    def backlog(self) -> str | None:
        """A description of failing deliveries, other than that of the last run."""
        last = self.last_run.delivery if self.last_run else None
        count = self.failing - (last is not None and last.state is DeliveryState.FAILED)
        return f"delivery of {number_of(count, 'earlier run')} is failing" if count > 0 else None
