"""``/v1/admin/policy``: what holds against whom, and how versions and profiles fare."""

from __future__ import annotations

import base64
from typing import TYPE_CHECKING, Annotated

import msgspec
from msgspec import Meta

from rendezvous.api.http.envelope import like
from rendezvous.api.http.request import Call
from rendezvous.api.operator.workers import id_of
from rendezvous.api.resources import Door
from rendezvous.ledger.models.admin_ops import QuarantineView
from swarm.errors import MalformedInput
from swarm.wire import Answer, check_storable, decode, encode

if TYPE_CHECKING:
    from rendezvous.ledger.reader import LedgerReader


class KeptOff(Answer, frozen=True):
    """A worker in quarantine on a host; ``who`` is None where the count did it."""

    worker: str
    host: str
    left_s: float
    who: str | None
    why: str
    times: int


class ProfileRow(Answer, frozen=True):
    """A profile, whose it is, and whether it is maturing, ready or retired."""

    name: str
    worker: str
    state: str
    accepted: int
    challenges: int


class VersionRow(Answer, frozen=True):
    """How tasks of a kind came out by the release of the worker program and the version of the executor."""

    kind: str
    worker: str
    version: str
    done: int
    failed: int
    success_rate: Annotated[float, Meta(ge=0, le=1)]


class PolicyView(Answer, frozen=True):
    """A page of what the policy holds against workers, and of how versions and profiles fare.

    The lists follow each other: a page ends in one of them, and ``next`` (absent where this was the last one) goes on
    there. ``quarantines_second_order`` are those of workers that had taken over another quarantined worker's tasks.
    """

    quarantines: tuple[KeptOff, ...]
    quarantines_counted: int
    quarantines_second_order: int
    profiles: tuple[ProfileRow, ...]
    versions: tuple[VersionRow, ...]
    next: str | None = None


class Place(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """Behind which row of which list a page begins; None is the list's beginning."""

    quarantine: tuple[float, str, str, str] | None = None
    profile: str | None = None
    version: tuple[str, str, str] | None = None
    #: The first list of the page: 0, 1, 2.
    section: Annotated[int, Meta(ge=0, le=2)] = 0


async def policy(door: Door, call: Call) -> PolicyView:
    """Quarantines, profiles, and how versions fare."""
    place, limit, now = place_of(call.queries["cursor"]), call.queries["limit"], door.wall()
    return await door.ledger.read(lambda reader: _view(reader, place, limit, now=now))


def behind(one: QuarantineView) -> Place:
    """Where a page begins that follows this quarantine."""
    return Place(quarantine=(one.until, one.worker.address, one.worker.instance, one.host))


def place_of(cursor: str | None) -> Place:
    """Where the page of a cursor begins.

    Raises:
        MalformedInput: it isn't one of ours.
    """
    if cursor is None:
        return Place()
    try:
        place = decode(base64.urlsafe_b64decode(cursor.encode()), Place)
    except (ValueError, MalformedInput) as fault:
        raise MalformedInput("cursor isn't one of ours; use `next` of the page before") from fault
    fault_said = check_storable(place)
    if fault_said is not None:
        raise MalformedInput(f"cursor isn't one of ours: {fault_said}")
    return place


def cursor_of(place: Place) -> str:
    """The cursor of a page that begins there."""
    return base64.urlsafe_b64encode(encode(place)).decode()


def _view(reader: LedgerReader, place: Place, limit: int, *, now: float) -> PolicyView:
    """A page: it is asked for one more row than it has room for, which says whether there is another."""
    counts = reader.quarantine_counts()
    quarantines = reader.quarantines(now=now, after=place.quarantine, limit=limit + 1) if place.section == 0 else []
    left = limit + 1 - len(quarantines)
    profiles = reader.profiles(after=place.profile or "", limit=left) if left and place.section <= 1 else []
    left -= len(profiles)
    versions = reader.versions(after=place.version or ("", "", ""), limit=left) if left else []
    onward = None
    if left == len(versions):  # the last row is the next page's first one
        if versions:
            versions.pop()
            end = versions[-1] if versions else None
            onward = Place(section=2, version=None if end is None else (end.kind, end.worker, end.version))
        elif profiles:
            profiles.pop()
            onward = Place(section=1, profile=profiles[-1].name if profiles else None)
        else:
            quarantines.pop()
            onward = behind(quarantines[-1])
    return PolicyView(
        quarantines=tuple(
            like(KeptOff, one, worker=id_of(one.worker), left_s=round(one.left_s, 1)) for one in quarantines
        ),
        quarantines_counted=counts.counted,
        quarantines_second_order=counts.second_order,
        profiles=tuple(like(ProfileRow, one, worker=id_of(one.worker), state=one.state.value) for one in profiles),
        versions=tuple(like(VersionRow, one, success_rate=round(one.success_rate, 4)) for one in versions),
        next=None if onward is None else cursor_of(onward),
    )
