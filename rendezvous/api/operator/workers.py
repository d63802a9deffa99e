"""``/v1/workers``: the nodes with their state and what they counted; deleting one requeues its work.

The nodes of other roots' doors are known from the ledger, a while later: ``note_workers_elsewhere`` asks it.
"""

from __future__ import annotations

from typing import Final

import msgspec
import structlog

from rendezvous.api.http.rate_limit import client_address
from rendezvous.api.http.request import Call
from rendezvous.api.resources import Door
from rendezvous.fleet import Worker
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import NoteElsewhere, RemoveWorker
from rendezvous.ledger.readers.workers import SpotChecked
from rendezvous.ledger.state.live_workers import LIVE_S
from swarm.errors import SwarmError
from swarm.model import Refusal, RefusalCode
from swarm.protocol.poll import Stats
from swarm.wire import Answer, Page

log = structlog.get_logger()

_APART: Final = ":"


class WorkerView(Answer, frozen=True):
    """A node. ``status`` is ready, busy or offline; ``last_seen_s`` is how long ago it spoke, seconds."""

    id: str
    address: str
    instance: str
    payout: str
    status: str
    slots: int
    free: int
    active: int
    last_seen_s: float | None = None
    peer_id: str | None = None
    version: str | None = None
    kinds: dict[str, str] = msgspec.field(default_factory=dict)
    labels: tuple[str, ...] = ()
    region: str | None = None
    #: Of its results that were looked at before they counted: how many were right since the last that wasn't, and how
    #: many weren't in the last week.
    found_right: int = 0
    refuted: int = 0
    gossip: bool = False
    session: bool = False
    stats: Stats = Stats()


class WorkerDetail(WorkerView, frozen=True):
    """A node with the tasks that it holds."""

    tasks: tuple[str, ...] = ()


class Removed(Answer, frozen=True):
    """A worker that was taken off the list, and how many leases it gave back."""

    id: str
    requeued: int


def view(door: Door, one: Worker, active: int, checked: SpotChecked | None = None) -> WorkerView:
    """A worker as the operator sees it.

    Args:
        door: knows whether it is live.
        one: the worker.
        active: how many tasks the ledger says it holds.
        checked: what was found of its results.
    """
    checked = checked or SpotChecked()
    hello = one.hello
    live = door.fleet.is_live(one)
    return WorkerView(
        id=id_of(one.ref),
        address=one.ref.address,
        instance=one.ref.instance,
        payout=one.payout,
        status=door.fleet.state(one),
        slots=one.slots,
        free=one.free_slots if live else 0,
        active=active,
        last_seen_s=round(max(0.0, door.wall() - one.seen_at), 1) if one.seen_at else None,
        peer_id=one.peer_id,
        version=hello.version if hello else None,
        kinds=dict(hello.kinds) if hello else {},
        labels=hello.labels if hello else (),
        region=hello.region if hello else None,
        found_right=checked.right,
        refuted=checked.refuted,
        gossip=one.gossip and live,
        session=one.session is not None,
        stats=one.stats,
    )


async def held_and_checked(door: Door) -> tuple[dict[WorkerRef, int], dict[WorkerRef, SpotChecked]]:
    """How many tasks each worker holds, and what was found of its results."""
    now = door.ledger.now()
    return await door.ledger.read(lambda reader: (reader.active_by_worker(), reader.spot_checks(now=now)))


async def workers(door: Door, call: Call) -> Page | Refusal:
    """The nodes: state, slots, what they counted."""
    after = call.queries["cursor"] or ""
    active, checked = await held_and_checked(door)
    seen = (view(door, one, active.get(one.ref, 0), checked.get(one.ref)) for one in door.fleet.all())
    rest = [found for found in seen if found.id > after]
    limit = call.queries["limit"]
    return Page(items=tuple(rest[:limit]), next=rest[limit - 1].id if len(rest) > limit else None)


async def calling(door: Door, call: Call) -> Worker | Refusal:
    """The worker that calls.

    Raises:
        LedgerUnavailable: it isn't known here, and the ledger can't be asked.
    """
    ref = call.who.worker
    if ref is None:
        return Refusal(RefusalCode.FORBIDDEN, "this key isn't bound to a worker; enrol first")
    worker = await door.fleet.met(ref, call.who.payout or ref.address)
    door.fleet.comes_from(worker, client_address(call.request, door.trusted_proxies))
    return worker


def id_of(ref: WorkerRef) -> str:
    """How a worker is named in the operator's calls."""
    return f"{ref.address}{_APART}{ref.instance}"


def find_worker(door: Door, wanted: str) -> Worker | None:
    """By ``address:instance``, or by the address alone where it has one instance."""
    address, _, instance = wanted.partition(_APART)
    found = [
        one for one in door.fleet.all() if one.ref.address == address and (not instance or one.ref.instance == instance)
    ]
    return found[0] if len(found) == 1 else None


def unknown_worker(wanted: str) -> Refusal:
    """There is none of this id, or several of this address."""
    return Refusal(
        RefusalCode.NOT_FOUND,
        f"there is no one worker {wanted[:120]}: swarm workers lists the addresses; where one has several workers, "
        "ADDRESS:INSTANCE names it, as swarm workers --json shows",
    )


async def note_workers_elsewhere(door: Door) -> bool:
    """Note which workers are live at other roots' doors; whether there was anything new."""
    if len(door.ledger.neighbours.roots()) < 2:
        return False
    now = door.ledger.now()
    try:
        seen = await door.ledger.read(lambda reader: reader.workers(seen_since=now - LIVE_S))
        elsewhere = door.fleet.note_elsewhere(seen, now=now)
        if elsewhere:
            await door.ledger.call(NoteElsewhere(workers=elsewhere))
    except SwarmError as fault:
        log.warning("workers_elsewhere_unknown", error=str(fault))
        return False
    return bool(elsewhere)


async def worker(door: Door, call: Call) -> WorkerDetail | Refusal:
    """One node."""
    found = find_worker(door, call.path("id"))
    if found is None:
        return unknown_worker(call.path("id"))
    ref, now = found.ref, door.ledger.now()
    leases, checked = await door.ledger.read(
        lambda reader: (reader.leases_of(ref), reader.spot_checks(now=now).get(ref))
    )
    seen = msgspec.structs.asdict(view(door, found, len(leases), checked))
    return WorkerDetail(**seen, tasks=tuple(lease.task for lease in leases))


async def remove_worker(door: Door, call: Call) -> Removed | Refusal:
    """Take a node off the list; its work is requeued. One that still runs comes back at its next turn."""
    found = find_worker(door, call.path("id"))
    if found is None:
        return unknown_worker(call.path("id"))
    why = call.queries["why"] or ""
    requeued: int = await door.ledger.call(RemoveWorker(worker=found.ref, who=call.who.owner, why=why))
    door.fleet.remove(found.ref)
    return Removed(id=call.path("id"), requeued=requeued)
