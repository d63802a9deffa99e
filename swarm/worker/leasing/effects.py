"""The effects that the state machine returns for ``dispatch`` to apply.

``Start`` and ``Stop`` control executions, ``Settled`` and ``Shelved`` concern reports, and ``VouchersReceived`` carries
vouchers.
"""

from __future__ import annotations

import enum

import attrs

from swarm.model import TaskId
from swarm.protocol.poll import Done, Failed, Grant, Released, SignedVoucher
from swarm.wire import ErrorBody

Entry = Done | Failed | Released


class StopReason(enum.StrEnum):
    """The reason for stopping an execution."""

    #: The root has revoked the lease.
    LOST = "lost"
    CANCELLED = "cancelled"
    #: The lease expired before a renewal was acknowledged.
    UNANSWERED = "unanswered"
    NOT_STARTED = "not_started"
    #: This worker received a new grant for the same task.
    SUPERSEDED = "superseded"
    #: The worker released the lease, at shutdown or because of a local problem.
    RELEASED = "released"
    #: The same for a call with a checkpoint, whose lease the worker keeps.
    SUSPENDED = "suspended"


class Decision(enum.StrEnum):
    """The root's decision on a report."""

    TAKEN = "taken"
    #: The lease had ended. The result can be reused for a new grant.
    STALE = "stale"
    #: Permanently rejected.
    REFUSED = "refused"
    #: The root could not read the manifest's content. It must be uploaded and reported again.
    UNREADABLE = "unreadable"


@attrs.frozen(kw_only=True)
class Start:
    """An instruction to start a granted task."""

    grant: Grant


@attrs.frozen(kw_only=True)
class Stop:
    """An instruction to stop work on a lease immediately, without further requests to the site."""

    task: TaskId
    fence: int
    why: StopReason


@attrs.frozen(kw_only=True)
class Settled:
    """The root's response to a report."""

    entry: Entry
    verdict: Decision
    status: str | None = None
    error: ErrorBody | None = None
    iou: str | None = None


@attrs.frozen(kw_only=True)
class Shelved:
    """A result whose lease ended before it was reported, to be retained for a new grant."""

    entry: Done


@attrs.frozen(kw_only=True)
class VouchersReceived:
    """Vouchers from the root, to be verified and stored."""

    vouchers: tuple[SignedVoucher, ...]


Effect = Start | Stop | Settled | Shelved | VouchersReceived
