"""The ``JOB`` and ``TASK`` arguments: an ID or part of one, a job's name, or ``last``."""

from __future__ import annotations

import itertools
from typing import TYPE_CHECKING, Final
from urllib.parse import quote

from swarm.cli.base import print_notice
from swarm.client.references import match_job, match_task
from swarm.errors import ApiError, ConfigurationError
from swarm.system.text.ids import FULL_ID

if TYPE_CHECKING:
    from swarm.client.client import Client

LAST: Final = "last"
#: The number of recent jobs that are searched for one that was started by hand.
_SEARCHED_JOBS: Final = 2_000


def latest_job(client: Client, job: str | None, *, is_change: bool = False) -> str:
    """Resolve a ``JOB`` argument like ``find_job``. A schedule's name means its last run, and None means ``last``."""
    if job is None:
        return _find_latest(client)
    last_run = None if FULL_ID.fullmatch(job) else _find_last_run(client, job)
    return last_run or find_job(client, job, is_change=is_change)


def find_job(client: Client, reference: str, *, is_change: bool = False) -> str:
    """Return the ID of a job, or else of a task. If neither matches, the root will report that it is not found.

    Raises:
        ConfigurationError: The reference is empty or ambiguous, or there are no jobs yet.
    """
    if not reference.strip():
        raise ConfigurationError("JOB is empty", hint="list your jobs with: swarm ls")
    if reference == LAST:
        return _find_latest(client)
    found = match_job(client.jobs(), reference, is_change=is_change) or match_task(client.tasks, reference)
    return found or quote(reference, safe="")  # it becomes part of a URL


def find_task(client: Client, reference: str) -> str:
    """Return the ID of a task, or else of a job, so that ``expect_task`` can explain the mistake."""
    if not reference.strip():
        raise ConfigurationError("TASK is empty", hint="list a job's tasks with: swarm ls JOB")
    return match_task(client.tasks, reference) or find_job(client, reference)


def _find_latest(client: Client) -> str:
    jobs = itertools.islice(client.jobs(), _SEARCHED_JOBS)
    newest = next(jobs, None)
    if newest is None:
        raise ConfigurationError("no jobs yet", hint="create one with: swarm python SCRIPT, or swarm crawl URL")
    if not newest.is_scheduled:
        return newest.id
    view = next((view for view in jobs if not view.is_scheduled), newest)
    origin = "the latest scheduled run" if view.is_scheduled else "the latest job started by hand"
    print_notice(f"using job {view.id}, {origin}; for a schedule's last run, pass its name")
    return view.id


def _find_last_run(client: Client, name: str) -> str | None:
    try:
        view = client.schedule(name)
    except ApiError:
        return None
    if view.job is None:
        raise ConfigurationError(f"{name} has not run yet", hint=f"start it now with: swarm schedule run {name}")
    return view.job.id
