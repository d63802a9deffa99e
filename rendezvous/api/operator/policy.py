"""``GET /v1/admin/policy``: quarantines, profiles and success rates per version."""

from __future__ import annotations

import base64
from typing import Annotated

import msgspec
from msgspec import Meta

from rendezvous.api.http.envelope import copy_as
from rendezvous.api.http.request import Call
from rendezvous.api.operator.workers import id_of
from rendezvous.api.resources import ApiServer
from rendezvous.ledger.models.admin_ops import QuarantineView
from rendezvous.ledger.reader import LedgerReader
from swarm.errors import MalformedInput
from swarm.wire import Response, check_storable, decode, encode


class KeptOff(Response, frozen=True):
    """A worker's quarantine on a host. ``who`` is the operator, or null if the quarantine was automatic."""

    worker: str
    host: str
    left_s: float
    who: str | None
    why: str
    times: int


class ProfileRow(Response, frozen=True):
    """A profile and its worker. ``state`` is maturing, ready or retired."""

    name: str
    worker: str
    state: str
    accepted: int
    challenges: int


class VersionRow(Response, frozen=True):
    """Task outcomes for one task kind, worker release (``worker``) and executor version (``version``)."""

    kind: str
    worker: str
    version: str
    done: int
    failed: int
    success_rate: Annotated[float, Meta(ge=0, le=1)]


class PolicyView(Response, frozen=True):
    """A page of quarantines, profiles and version statistics.

    The three lists are paginated as one sequence. ``next`` is the cursor for the next page, and is absent on the last.
    ``quarantines_second_order`` counts quarantines of workers that had taken over tasks from another quarantined
    worker.
    """

    quarantines: tuple[KeptOff, ...]
    quarantines_counted: int
    quarantines_second_order: int
    profiles: tuple[ProfileRow, ...]
    versions: tuple[VersionRow, ...]
    next: str | None = None


class PolicyCursor(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A decoded cursor: the last row returned from each list, or None to start at the beginning."""

    quarantine: tuple[float, str, str, str] | None = None
    profile: str | None = None
    version: tuple[str, str, str] | None = None
    #: The list in which the page starts: 0 for quarantines, 1 for profiles, 2 for versions.
    section: Annotated[int, Meta(ge=0, le=2)] = 0


async def policy(server: ApiServer, call: Call) -> PolicyView:
    """List quarantines, profiles and success rates per version."""
    position, limit, now = decode_cursor(call.queries["cursor"]), call.queries["limit"], server.wall()
    return await server.ledger.read(lambda reader: _read_page(reader, position, limit, now=now))


def position_after(quarantine: QuarantineView) -> PolicyCursor:
    """Return the position just after a quarantine."""
    return PolicyCursor(
        quarantine=(quarantine.until, quarantine.worker.address, quarantine.worker.instance, quarantine.host)
    )


def decode_cursor(cursor: str | None) -> PolicyCursor:
    """Decode a cursor.

    Raises:
        MalformedInput: the cursor is invalid.
    """
    if cursor is None:
        return PolicyCursor()
    try:
        position = decode(base64.urlsafe_b64decode(cursor.encode()), PolicyCursor)
    except (ValueError, MalformedInput) as exc:
        raise MalformedInput("invalid cursor; use the `next` value of the previous page") from exc
    error = check_storable(position)
    if error is not None:
        raise MalformedInput(f"invalid cursor: {error}")
    return position


def encode_cursor(position: PolicyCursor) -> str:
    """Encode a position as a cursor."""
    return base64.urlsafe_b64encode(encode(position)).decode()


def _read_page(reader: LedgerReader, position: PolicyCursor, limit: int, *, now: float) -> PolicyView:
    """Read one page, plus an extra row to find out whether another page follows."""
    counts = reader.quarantine_counts()
    quarantines = (
        reader.quarantines(now=now, after=position.quarantine, limit=limit + 1) if position.section == 0 else []
    )
    remaining = limit + 1 - len(quarantines)
    profiles = (
        reader.profiles(after=position.profile or "", limit=remaining) if remaining and position.section <= 1 else []
    )
    remaining -= len(profiles)
    versions = reader.versions(after=position.version or ("", "", ""), limit=remaining) if remaining else []
    next_position = None
    if remaining == len(versions):  # the extra row belongs to the next page
        if versions:
            versions.pop()
            last = versions[-1] if versions else None
            next_position = PolicyCursor(
                section=2, version=None if last is None else (last.kind, last.worker, last.version)
            )
        elif profiles:
            profiles.pop()
            next_position = PolicyCursor(section=1, profile=profiles[-1].name if profiles else None)
        else:
            quarantines.pop()
            next_position = position_after(quarantines[-1])
    return PolicyView(
        quarantines=tuple(
            copy_as(KeptOff, row, worker=id_of(row.worker), left_s=round(row.left_s, 1)) for row in quarantines
        ),
        quarantines_counted=counts.counted,
        quarantines_second_order=counts.second_order,
        profiles=tuple(copy_as(ProfileRow, row, worker=id_of(row.worker), state=row.state.value) for row in profiles),
        versions=tuple(copy_as(VersionRow, row, success_rate=round(row.success_rate, 4)) for row in versions),
        next=None if next_position is None else encode_cursor(next_position),
    )
