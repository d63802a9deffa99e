"""The inputs that a job has used. An executor that wants to know sets ``current_usage`` while it runs a task."""

from __future__ import annotations

from contextvars import ContextVar
from typing import Final

import attrs

from swarm.model import JobId


@attrs.define(eq=False)
class JobUsage:
    """The downloads and cached files of one job.

    Attributes:
        cached: The keys of the inputs and workspaces that it has opened. Other jobs may share them.
    """

    job: JobId
    cached: set[str] = attrs.field(factory=set, kw_only=True)
    downloaded_bytes: int = attrs.field(default=0, kw_only=True)


current_usage: Final[ContextVar[JobUsage | None]] = ContextVar("current_usage", default=None)


def get_usage() -> JobUsage:
    """Return the usage of the current job. If none is set, as in a plugin's task, return one that belongs to no job."""
    return current_usage.get() or JobUsage("")
