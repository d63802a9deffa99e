"""Endpoints for listing and removing workers (``/v1/workers``).

Workers connected to other roots appear with a delay, when ``note_workers_elsewhere`` reads them from the ledger.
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

_ID_SEPARATOR: Final = ":"


class WorkerView(Answer, frozen=True):
    """A worker. ``status`` is ready, busy or offline. ``last_seen_s`` is the time since its last contact."""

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
    #: Spot checks passed since the last failure, and spot checks failed in the past week.
    found_right: int = 0
    refuted: int = 0
    gossip: bool = False
    session: bool = False
    stats: Stats = Stats()


class WorkerDetail(WorkerView, frozen=True):
    """A worker and the IDs of the tasks that it holds."""

    tasks: tuple[str, ...] = ()


class Removed(Answer, frozen=True):
    """A removed worker and the number of its tasks that were requeued."""

    id: str
    requeued: int


def view(door: Door, one: Worker, active: int, checked: SpotChecked | None = None) -> WorkerView:
    """Build a worker's API representation, given its number of active tasks and its spot check record."""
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
    """Return each worker's number of active tasks and its spot check record."""
    now = door.ledger.now()
    return await door.ledger.read(lambda reader: (reader.active_by_worker(), reader.spot_checks(now=now)))


async def workers(door: Door, call: Call) -> Page | Refusal:
    """List workers with their state, slots and statistics."""
    after = call.queries["cursor"] or ""
    active, checked = await held_and_checked(door)
    views = (view(door, worker, active.get(worker.ref, 0), checked.get(worker.ref)) for worker in door.fleet.all())
    remaining = [item for item in views if item.id > after]
    limit = call.queries["limit"]
    return Page(items=tuple(remaining[:limit]), next=remaining[limit - 1].id if len(remaining) > limit else None)


async def calling(door: Door, call: Call) -> Worker | Refusal:
    """Return the worker that sent a request, and record its IP address.

    Raises:
        LedgerUnavailable: the worker is not cached and the ledger is down.
    """
    ref = call.who.worker
    if ref is None:
        return Refusal(RefusalCode.FORBIDDEN, "this API key does not belong to a worker; enrol first")
    worker = await door.fleet.met(ref, call.who.payout or ref.address)
    door.fleet.comes_from(worker, client_address(call.request, door.trusted_proxies))
    return worker


def id_of(ref: WorkerRef) -> str:
    """Format a worker ID as ``ADDRESS:INSTANCE``."""
    return f"{ref.address}{_ID_SEPARATOR}{ref.instance}"


def find_worker(door: Door, wanted: str) -> Worker | None:
    """Find a worker by ``ADDRESS:INSTANCE``, or by address alone if that is unambiguous."""
    address, _, instance = wanted.partition(_ID_SEPARATOR)
    matches = [
        worker
        for worker in door.fleet.all()
        if worker.ref.address == address and (not instance or worker.ref.instance == instance)
    ]
    return matches[0] if len(matches) == 1 else None


def unknown_worker(wanted: str) -> Refusal:
    """Return the error for an unknown or ambiguous worker ID."""
    return Refusal(
        RefusalCode.NOT_FOUND,
        f"worker {wanted[:120]} is unknown or ambiguous; list addresses with swarm workers, and if "
        "several workers share one, use the ADDRESS:INSTANCE shown by swarm workers --json",
    )


async def note_workers_elsewhere(door: Door) -> bool:
    """Load the workers that are live on other roots, and return whether anything changed."""
    if len(door.ledger.neighbours.roots()) < 2:
        return False
    now = door.ledger.now()
    try:
        recent = await door.ledger.read(lambda reader: reader.workers(seen_since=now - LIVE_S))
        remote = door.fleet.note_elsewhere(recent, now=now)
        if remote:
            await door.ledger.call(NoteElsewhere(workers=remote))
    except SwarmError as exc:
        log.warning("workers_elsewhere_unknown", error=str(exc))
        return False
    return bool(remote)


async def worker(door: Door, call: Call) -> WorkerDetail | Refusal:
    """Get a worker and the tasks that it holds."""
    worker = find_worker(door, call.path("id"))
    if worker is None:
        return unknown_worker(call.path("id"))
    ref, now = worker.ref, door.ledger.now()
    leases, checked = await door.ledger.read(
        lambda reader: (reader.leases_of(ref), reader.spot_checks(now=now).get(ref))
    )
    fields = msgspec.structs.asdict(view(door, worker, len(leases), checked))
    return WorkerDetail(**fields, tasks=tuple(lease.task for lease in leases))


async def remove_worker(door: Door, call: Call) -> Removed | Refusal:
    """Remove a worker and requeue its tasks.

    A worker that is still running reappears at its next poll. Revoke its API key to keep it out.
    """
    worker = find_worker(door, call.path("id"))
    if worker is None:
        return unknown_worker(call.path("id"))
    reason = call.queries["why"] or ""
    requeued: int = await door.ledger.call(RemoveWorker(worker=worker.ref, who=call.who.owner, why=reason))
    door.fleet.remove(worker.ref)
    return Removed(id=call.path("id"), requeued=requeued)
