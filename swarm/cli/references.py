"""The ways to name a job on the command line: its ID, the start or end of that, its name, or ``last``."""

from __future__ import annotations

import itertools
import re
from typing import TYPE_CHECKING, Final
from urllib.parse import quote

import click

from swarm.errors import ApiError, ConfigurationError
from swarm.formatting.ids import SHORT_ID_CHARS, shorten_id

if TYPE_CHECKING:
    from swarm.client import Client
    from swarm.wire import JobView

__all__: list[str] = []

LAST: Final = "last"
_ID: Final = re.compile("[0-9a-f-]{36}")
_PART_OF_ID: Final = re.compile(f"[0-9a-f-]{{{SHORT_ID_CHARS},}}")
#: The number of recent jobs that are searched for one that was started by hand.
_SEARCHED_JOBS: Final = 2_000
_SHOWN_MATCHES: Final = 5


def latest_job(client: Client, job: str | None, *, is_change: bool = False) -> str:
    """Resolve a ``JOB`` argument like ``find_job``. A schedule's name means its last run, and None means ``last``."""
    if job is None:
        return _find_latest(client)
    return (not _ID.fullmatch(job) and _find_last_run(client, job)) or find_job(client, job, is_change=is_change)


def find_job(client: Client, reference: str, *, is_change: bool = False) -> str:
    """Return the ID of a job, or ``reference`` itself if it names none, because it may be a task's ID.

    A name means the newest job that has it, unless the command changes or deletes the job.

    Raises:
        ConfigurationError: The reference is empty or ambiguous, or there are no jobs yet.
    """
    if not reference.strip():
        raise ConfigurationError("JOB is empty", hint="list your jobs with: swarm ls")
    if _ID.fullmatch(reference):
        return reference
    if reference == LAST:
        return _find_latest(client)
    matches = (job for job in client.jobs() if job.name == reference or _is_part_of(reference, job.id))
    if (newest := next(matches, None)) is None:
        return quote(reference, safe="")  # it becomes part of a URL
    # Jobs that began in the same minute share the start of their IDs.
    must_be_unique = is_change or (newest.name != reference and not newest.id.endswith(reference))
    if must_be_unique and (others := [*itertools.islice(matches, _SHOWN_MATCHES - 1)]):
        raise _describe_ambiguity(reference, [newest, *others])
    return newest.id


def _is_part_of(reference: str, id_: str) -> bool:
    return bool(_PART_OF_ID.fullmatch(reference)) and (id_.startswith(reference) or id_.endswith(reference))


def _describe_ambiguity(reference: str, jobs: list[JobView]) -> ConfigurationError:
    ids = ", ".join(shorten_id(job.id) for job in jobs)
    return ConfigurationError(f"{reference} matches several jobs", hint=f"pass an ID; newest first: {ids}")


def _find_latest(client: Client) -> str:
    jobs = itertools.islice(client.jobs(), _SEARCHED_JOBS)
    newest = next(jobs, None)
    if newest is None:
        raise ConfigurationError("no jobs yet", hint="create one with: swarm submit URL")
    if not newest.is_scheduled:
        return newest.id
    view = next((view for view in jobs if not view.is_scheduled), newest)
    origin = "the latest scheduled run" if view.is_scheduled else "the latest job started by hand"
    click.echo(f"using job {view.id}, {origin}; for a schedule's last run, pass its name", err=True)
    return view.id


def _find_last_run(client: Client, name: str) -> str | None:
    try:
        view = client.schedule(name)
    except ApiError:
        return None
    if view.job is None:
        raise ConfigurationError(f"{name} has not run yet", hint=f"start it now with: swarm schedule run {name}")
    return view.job.id
