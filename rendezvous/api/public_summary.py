"""The figures that ``--public-status`` lets anyone read. They have no address, host name, job or URL."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Final

from rendezvous.ledger.credit import Contributor
from rendezvous.ledger.reader import LedgerReader
from rendezvous.ledger.state.job_queues import DAY_S
from swarm.model import Status
from swarm.system.text.names import fold_name
from swarm.wire import Response

RECENT_DAYS: Final = 30
MAX_NAMES: Final = 100


class DailyTasks(Response, frozen=True):
    """The tasks that were accepted on a day in UTC."""

    date: str
    tasks: int


class ContributorView(Response, frozen=True):
    """The workers with one name. ``recent_tasks`` are those of the last 30 days, and ``time_s`` is in seconds."""

    name: str | None
    workers: int
    tasks: int
    time_s: float
    recent_tasks: int


class PublicStatus(Response, frozen=True):
    """The swarm's progress. The contributor without a name stands for all who are not listed."""

    #: A Unix time.
    updated_at: float
    accepted_tasks: int
    time_s: float
    running_tasks: int
    waiting_tasks: int
    workers_online: int
    is_open: bool
    days: tuple[DailyTasks, ...]
    contributors: tuple[ContributorView, ...]


def read_summary(reader: LedgerReader, *, now: float, workers_online: int, is_open: bool) -> PublicStatus:
    today = int(now // DAY_S)
    days = range(today - RECENT_DAYS + 1, today + 1)
    contributors = reader.list_contributors(days)
    daily = reader.count_daily_tasks(since_day=days[0])
    counts = reader.counts()
    total = _add_up(contributors)
    return PublicStatus(
        updated_at=now,
        accepted_tasks=total.tasks,
        time_s=total.time_s,
        running_tasks=counts.get(Status.ACTIVE, 0),
        waiting_tasks=counts.get(Status.PENDING, 0) + counts.get(Status.WAITING, 0),
        workers_online=workers_online,
        is_open=is_open,
        days=tuple(DailyTasks(_format_day(day), daily.get(day, 0)) for day in days),
        contributors=tuple(_select_names(contributors, reader.list_hidden_names())),
    )


def _select_names(contributors: Sequence[Contributor], hidden: set[str]) -> list[ContributorView]:
    """Return the largest contributors that may be named, and then the sum of all others."""
    listed: list[ContributorView] = []
    others = []
    for one in contributors:
        if one.name is None or fold_name(one.name) in hidden or len(listed) == MAX_NAMES:
            others.append(one)
        else:
            listed.append(_add_up([one], one.name))
    if others:
        listed.append(_add_up(others))
    return listed


def _add_up(contributors: Sequence[Contributor], name: str | None = None) -> ContributorView:
    return ContributorView(
        name=name,
        workers=sum(one.workers for one in contributors),
        tasks=sum(one.tasks for one in contributors),
        time_s=round(sum(one.time_s for one in contributors), 3),
        recent_tasks=sum(one.recent_tasks for one in contributors),
    )


def _format_day(day: int) -> str:
    return datetime.fromtimestamp(day * DAY_S, UTC).date().isoformat()
