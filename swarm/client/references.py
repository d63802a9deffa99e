"""Resolution of job names and short IDs to full IDs, for the commands of requesters and operators."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Final

from swarm.errors import ConfigurationError
from swarm.system.text.ids import FULL_ID, PART_OF_ID, shorten_id

if TYPE_CHECKING:
    from swarm.wire import JobView, TaskView

_SHOWN_MATCHES: Final = 5


def match_job(jobs: Iterable[JobView], reference: str, *, is_change: bool) -> str | None:
    """Return the ID of the job that has this name, or whose ID starts or ends like this. ``jobs`` are newest first.

    A name means the newest job that has it, unless the command changes or deletes the job.

    Raises:
        ConfigurationError: The reference is ambiguous.
    """
    if FULL_ID.fullmatch(reference):
        return reference
    matches = (job for job in jobs if job.name == reference or _is_part_of(reference, job.id))
    if (newest := next(matches, None)) is None:
        return None
    # Jobs that began in the same minute share the start of their IDs.
    must_be_unique = is_change or (newest.name != reference and not newest.id.endswith(reference))
    if must_be_unique and (others := [*itertools.islice(matches, _SHOWN_MATCHES - 1)]):
        ids = ", ".join(shorten_id(job.id) for job in (newest, *others))
        raise ConfigurationError(f"{reference} matches several jobs", hint=f"pass an ID; newest first: {ids}")
    return newest.id


def _is_part_of(reference: str, id_: str) -> bool:
    return bool(PART_OF_ID.fullmatch(reference)) and (id_.startswith(reference) or id_.endswith(reference))


def match_task(list_tasks: Callable[..., Iterable[TaskView]], reference: str) -> str | None:
    """Return the ID of the task whose ID ends like this. ``list_tasks`` takes the queries of ``GET /v1/tasks``.

    Raises:
        ConfigurationError: The reference is ambiguous.
    """
    if FULL_ID.fullmatch(reference):
        return reference
    if not PART_OF_ID.fullmatch(reference):
        return None
    ids = [task.id for task in list_tasks(id_suffix=reference)]
    if len(ids) > 1:
        raise ConfigurationError(f"{reference} matches several tasks", hint=f"pass a full ID: {', '.join(ids)}")
    return next(iter(ids), None)
