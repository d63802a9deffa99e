"""The results that ``execute`` passes to the upload step."""

from __future__ import annotations

from typing import Final

import attrs

from swarm.content.manifest import Manifest
from swarm.errors import StoreFull
from swarm.executors.details import clean
from swarm.protocol.poll import Grant

#: The delay before retrying when the disk is full.
DISK_FULL_WAIT_S: Final = 30.0


@attrs.frozen(kw_only=True)
class Executed:
    """A successful execution."""

    grant: Grant
    manifest: Manifest
    ran_s: float


@attrs.frozen(kw_only=True)
class Failure:
    """A failed execution. The fields match ``swarm.protocol.poll.Failed``."""

    grant: Grant
    reason: str
    detail: str
    retryable: bool | None = None
    retry_after_s: float | None = None
    ran_s: float = 0.0
    report: str = ""


@attrs.frozen(kw_only=True)
class Deferred:
    """A task that this worker cannot run right now. It is released instead of failed."""

    grant: Grant
    detail: str
    retry_after_s: float
    #: The worker's disk is full.
    disk_full: bool = False
    #: The root has paused the task's site for ``retry_after_s``.
    site_held: bool = False
    #: The worker can no longer run tasks of this kind.
    is_kind_lost: bool = False

    @classmethod
    def for_full_disk(cls, grant: Grant, error: StoreFull) -> Deferred:
        return cls(grant=grant, detail=clean(str(error)), retry_after_s=DISK_FULL_WAIT_S, disk_full=True)


Result = Executed | Failure | Deferred
