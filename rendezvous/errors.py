"""The refusals for expected exceptions, and for jobs and tasks that do not exist."""

from __future__ import annotations

from typing import Final

from swarm.errors import (
    ClosedError,
    ContentMismatch,
    IpfsUnreachable,
    LedgerUnavailable,
    MalformedInput,
    StoreFull,
    SwarmError,
)
from swarm.ipfs.blocks import RESERVED_BYTES
from swarm.model import Refusal, RefusalCode
from swarm.system.files.disk_full import is_out_of_space
from swarm.system.text.sizes import format_bytes

#: Default ``Retry-After`` when a dependency is down.
RETRY_AFTER_OUTAGE_S: Final = 2.0
#: Longer, because a full store needs an operator or the next garbage collection.
RETRY_WHEN_FULL_S: Final = 30.0
STORE_UNAVAILABLE: Final = Refusal(
    RefusalCode.IPFS_UNAVAILABLE,
    "the root's IPFS node or bucket is not responding; keep the result and retry",
    RETRY_AFTER_OUTAGE_S,
)


def refusal_of(exc: SwarmError) -> Refusal | None:
    """Return the ``Refusal`` for an exception, or None if the exception is unexpected."""
    if isinstance(exc, LedgerUnavailable) and is_out_of_space(exc):
        return Refusal(
            RefusalCode.LEDGER_UNAVAILABLE,
            f"the root's disk is full, so nothing was changed; free {format_bytes(RESERVED_BYTES)} on it; "
            "if a job takes that much, run: swarm cancel JOB; swarm rm JOB",
            RETRY_AFTER_OUTAGE_S,
        )
    if isinstance(exc, LedgerUnavailable):
        return Refusal(
            RefusalCode.LEDGER_UNAVAILABLE,
            "the ledger is unreachable or not writable; nothing was changed, so you can retry",
            RETRY_AFTER_OUTAGE_S,
        )
    if isinstance(exc, IpfsUnreachable):
        return STORE_UNAVAILABLE
    if isinstance(exc, (MalformedInput, ContentMismatch)):
        return Refusal(RefusalCode.BAD_REQUEST, str(exc))
    if isinstance(exc, StoreFull):
        return Refusal(
            RefusalCode.STORE_FULL, "the root's store is full; keep the result and retry later", RETRY_WHEN_FULL_S
        )
    if isinstance(exc, ClosedError):
        return Refusal(RefusalCode.SHUTTING_DOWN, "the root is shutting down; retry shortly", RETRY_AFTER_OUTAGE_S)
    return None


def job_not_found(job: str) -> Refusal:
    return Refusal(RefusalCode.NOT_FOUND, f"job {job[:40]} not found")


def task_not_found(task: str) -> Refusal:
    return Refusal(RefusalCode.NOT_FOUND, f"task {task[:40]} not found")
