"""Pauses of the swarm, a host or a job.

A pause only stops new grants. Workers can still renew, finish and report the tasks that they hold.
"""

from __future__ import annotations

import enum
import time
from collections.abc import Iterable, Mapping
from typing import Final

import attrs

from swarm.model import JobId, Refusal, RefusalCode

#: The ``who`` of the pause of a job that was not imported whole.
THE_IMPORT: Final = "the import"


class Scope(enum.StrEnum):
    """The scope of a pause."""

    #: All tasks.
    SWARM = "swarm"
    #: The tasks of one site.
    HOST = "host"
    #: The tasks of one job.
    JOB = "job"


@attrs.frozen(kw_only=True)
class Pause:
    """An active pause.

    Args:
        scope: the type of target.
        name: the host name or job ID. Empty for the swarm.
        who: the operator's name.
        why: the operator's reason.
        since: the start time in Unix seconds.
    """

    scope: Scope
    name: str
    who: str
    why: str
    since: float


@attrs.frozen(kw_only=True)
class Pauses:
    """All active pauses."""

    swarm: Pause | None = None
    hosts: Mapping[str, Pause] = attrs.field(factory=dict)
    jobs: Mapping[JobId, Pause] = attrs.field(factory=dict)


def pauses_of(pauses: Iterable[Pause]) -> Pauses:
    """Group pauses by scope."""
    swarm: Pause | None = None
    hosts: dict[str, Pause] = {}
    jobs: dict[JobId, Pause] = {}
    for pause in pauses:
        if pause.scope is Scope.SWARM:
            swarm = pause
        elif pause.scope is Scope.HOST:
            hosts[pause.name] = pause
        else:
            jobs[pause.name] = pause
    return Pauses(swarm=swarm, hosts=hosts, jobs=jobs)


def check_paused(pauses: Pauses, *, host: str | None = None, job: JobId | None = None) -> Refusal | None:
    """Reject a grant if the swarm, the given host or the given job is paused. The broadest pause is reported."""
    pause = pauses.swarm
    if pause is None and host is not None:
        pause = pauses.hosts.get(host)
    if pause is None and job is not None:
        pause = pauses.jobs.get(job)
    if pause is None:
        return None
    target = "the swarm" if pause.scope is Scope.SWARM else f"{pause.scope.value} {pause.name}"
    return Refusal(
        RefusalCode.PAUSED,
        f"{target} was paused by {pause.who} at {_format_time(pause.since)}: {pause.why or 'no reason given'}",
        details={
            "scope": pause.scope.value,
            "name": pause.name,
            "who": pause.who,
            "why": pause.why,
            "since": pause.since,
        },
    )


def _format_time(at: float) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(at))
