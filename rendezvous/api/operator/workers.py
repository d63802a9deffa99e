"""Endpoints for listing and removing workers (``/v1/workers``).

Workers connected to other roots appear with a delay, when ``sync_remote_workers`` reads them from the ledger.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

import msgspec
import structlog

from rendezvous.api.http.envelope import copy_as
from rendezvous.api.http.rate_limit import client_address
from rendezvous.api.http.request import Call
from rendezvous.api.resources import ApiServer
from rendezvous.fleet.cores import Cores, count_cores
from rendezvous.fleet.worker import NetworkStatus, Worker, WorkerState
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import NoteElsewhere, RemoveWorker
from rendezvous.ledger.policy.versions import WORKER
from rendezvous.ledger.readers.workers import SpotChecked
from rendezvous.ledger.state.live_workers import LIVE_S
from swarm.content.calls import CODE_KIND, SENDER_LABEL_PREFIX, accepts_sender
from swarm.errors import SwarmError
from swarm.model import Refusal, RefusalCode
from swarm.protocol.poll import Stats
from swarm.wire import Page, Response
from swarm.wire.credit import CreditView
from swarm.wire.payments import EarningsView
from swarm.wire.workers import FUNCTION_FAILS, Stall, TaskFilter

log = structlog.get_logger()

_ID_SEPARATOR: Final = ":"
_SHOWN_TO_REQUESTERS: Final = (
    *("id", "address", "instance", "name", "version", "status", "stall", "last_seen_s", "is_trusted", "is_blamed"),
    *("refuted", "slots", "free", "active", "cores", "busy_cores", "active_calls", "memory_bytes"),
)


class _OwnerFields(Response, frozen=True, kw_only=True):
    """The keyword-only fields of ``WorkerView``, which do not move the positional ones of ``WorkerDetail``."""

    name: str | None = None
    #: The restrictions that its owner has set.
    filter: TaskFilter | None = None
    #: The reason why it takes no tasks.
    stall: Stall | None = None
    #: True if the operator trusts it.
    is_trusted: bool = False
    #: The rewards of its payout address, in a paid swarm.
    earnings: EarningsView | None = None
    #: Its peers and the number of tasks that arrived by gossip, as it last reported them. Absent while it is offline.
    network: NetworkStatus | None = None
    #: The cores that it offers to function calls, and how many of them have one.
    cores: int | None = None
    busy_cores: int | None = None
    #: The number of its active tasks that are function calls. Absent if it runs no functions.
    active_calls: int | None = None
    #: The memory that it offers to calls.
    memory_bytes: int | None = None
    #: True if it fails a function that other workers complete.
    is_blamed: bool = False
    #: Its accepted tasks and their time, which the root has counted over all of its runs.
    credit: CreditView | None = None


class WorkerView(_OwnerFields, frozen=True):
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


class Removed(Response, frozen=True):
    """A removed worker and the number of its tasks that were requeued."""

    id: str
    requeued: int


def get_state(server: ApiServer, worker: Worker, cores: Cores | None) -> str:
    """Return a worker's state. One whose cores are all in use is busy, even if it could still fetch pages."""
    state = server.fleet.state(worker)
    if state == WorkerState.READY and cores is not None and cores.is_full:
        return WorkerState.BUSY
    return state


async def read_cores(server: ApiServer) -> dict[WorkerRef, Cores]:
    """Return the cores of the listed workers that run functions."""
    return count_cores(server.fleet.all(), await server.ledger.read(lambda reader: reader.active_calls()))


def sum_cores(server: ApiServer, cores: Mapping[WorkerRef, Cores]) -> Cores:
    """Add up the cores and calls of the live workers."""
    live = [cores[worker.ref] for worker in server.fleet.live() if worker.ref in cores]
    return Cores(
        total=sum(entry.total or 0 for entry in live),
        busy=sum(entry.busy or 0 for entry in live),
        calls=sum(entry.calls for entry in live),
    )


def view(
    server: ApiServer, worker: Worker, active: int, checked: SpotChecked | None = None, *, cores: Cores | None = None
) -> WorkerView:
    """Build a worker's API representation, given its number of active tasks and its spot check record."""
    checked = checked or SpotChecked()
    hello = worker.hello
    live = server.fleet.is_live(worker)
    return WorkerView(
        id=id_of(worker.ref),
        address=worker.ref.address,
        instance=worker.ref.instance,
        payout=worker.payout,
        status=get_state(server, worker, cores),
        slots=worker.slots,
        free=worker.free_slots if live else 0,
        active=active,
        last_seen_s=round(max(0.0, server.wall() - worker.seen_at), 1) if worker.seen_at else None,
        peer_id=worker.peer_id,
        version=worker.facts.versions.get(WORKER),
        kinds=hello.task_kinds if hello else {},
        labels=hello.labels if hello else (),
        region=worker.facts.region,
        found_right=checked.right,
        refuted=checked.refuted,
        gossip=(worker.gossip or worker.network.gossip) and live,
        session=worker.session is not None,
        stats=worker.stats,
        name=worker.facts.name,
        filter=worker.facts.filter,
        stall=worker.stall if live or worker.is_refused else None,
        is_trusted=worker.ref.address in server.fleet.trusted,
        network=worker.network if live else None,
        cores=None if cores is None else cores.total,
        busy_cores=None if cores is None else cores.busy,
        active_calls=None if cores is None else cores.calls,
        memory_bytes=getattr(worker.facts.resources, "memory_bytes", None),
        is_blamed=_is_blamed(server, worker),
    )


def _is_blamed(server: ApiServer, worker: Worker) -> bool:
    return any(alert.code == FUNCTION_FAILS and alert.subject == id_of(worker.ref) for alert in server.alerts.active)


async def add_earnings(server: ApiServer, views: Sequence[WorkerView], *, wait: bool = True) -> list[WorkerView]:
    """Return worker views with the earnings of their payout addresses."""
    earnings = await server.money.read_earnings((item.payout for item in views), wait=wait)
    return [msgspec.structs.replace(item, earnings=earnings.get(item.payout)) for item in views]


async def add_credit(server: ApiServer, views: Sequence[WorkerView]) -> list[WorkerView]:
    """Return worker views with the totals of their accepted tasks."""
    workers = [WorkerRef(item.address, item.instance) for item in views]
    found = await server.ledger.read(lambda reader: reader.read_credits(workers))
    return [msgspec.structs.replace(item, credit=found.get(ref)) for item, ref in zip(views, workers, strict=True)]


async def read_worker_stats(server: ApiServer) -> tuple[dict[WorkerRef, int], dict[WorkerRef, SpotChecked]]:
    """Return each worker's number of active tasks and its spot check record."""
    now = server.ledger.now()
    return await server.ledger.read(lambda reader: (reader.active_by_worker(), reader.spot_checks(now=now)))


async def workers(server: ApiServer, call: Call) -> Page | Refusal:
    """List workers with their state, slots and statistics. Requesters see no payment or network details."""
    after = call.queries["cursor"] or ""
    await sync_trusted_workers(server)
    active, checked = await read_worker_stats(server)
    cores = await read_cores(server)
    views = (
        view(server, worker, active.get(worker.ref, 0), checked.get(worker.ref), cores=cores.get(worker.ref))
        for worker in server.fleet.all()
    )
    remaining = [item for item in views if item.id > after]
    limit = call.queries["limit"]
    items = await add_credit(server, remaining[:limit])
    if (requester := call.identity.owner_filter) is None:
        items = await add_earnings(server, items)
    else:
        items = [_redact(item, requester) for item in items]
    return Page(items=tuple(items), next=remaining[limit - 1].id if len(remaining) > limit else None)


def _redact(item: WorkerView, requester: str) -> WorkerView:
    """Return what a requester may know about a worker."""
    accepts_code = CODE_KIND in item.kinds and accepts_sender(item.labels, requester)
    return WorkerView(
        **{name: getattr(item, name) for name in _SHOWN_TO_REQUESTERS},
        payout="",
        kinds={kind: version for kind, version in item.kinds.items() if kind != CODE_KIND or accepts_code},
        labels=(SENDER_LABEL_PREFIX + requester,) if accepts_code else (),
        stats=Stats(tasks_done=item.stats.tasks_done, tasks_failed=item.stats.tasks_failed),
        credit=item.credit and msgspec.structs.replace(item.credit, name=None),  # it may be a pseudonym
    )


async def get_calling_worker(server: ApiServer, call: Call) -> Worker | Refusal:
    """Return the worker that sent a request, and record its IP address.

    Raises:
        LedgerUnavailable: the worker is not cached and the ledger is down.
    """
    ref = call.identity.worker
    if ref is None:
        return Refusal(RefusalCode.FORBIDDEN, "this API key does not belong to a worker; enrol first")
    worker = await server.fleet.get_or_load(ref, call.identity.payout or ref.address)
    server.fleet.record_network(worker, client_address(call.request, server.trusted_proxies))
    return worker


def id_of(ref: WorkerRef) -> str:
    """Format a worker ID as ``ADDRESS:INSTANCE``."""
    return f"{ref.address}{_ID_SEPARATOR}{ref.instance}"


def find_worker(server: ApiServer, wanted: str) -> Worker | None:
    """Find a worker by ``ADDRESS:INSTANCE``, or by address alone if that is unambiguous."""
    address, _, instance = wanted.partition(_ID_SEPARATOR)
    matches = [
        worker
        for worker in server.fleet.all()
        if worker.ref.address == address and (not instance or worker.ref.instance == instance)
    ]
    return matches[0] if len(matches) == 1 else None


def unknown_worker(wanted: str) -> Refusal:
    """Return the error for an unknown or ambiguous worker ID."""
    return Refusal(
        RefusalCode.NOT_FOUND,
        f"worker {wanted[:120]} is unknown or ambiguous; use its full address from swarm workers --json, "
        "or ADDRESS:INSTANCE if several workers share one",
    )


async def sync_trusted_workers(server: ApiServer) -> None:
    """Reload the trusted addresses, which a command or another root may have changed."""
    try:
        server.fleet.set_trusted(await server.ledger.read(lambda reader: reader.trusted_addresses(), brief=True))
    except SwarmError as exc:
        log.warning("trusted_workers_unknown", error=str(exc))


async def sync_remote_workers(server: ApiServer) -> bool:
    """Load the workers that are live on other roots, and return whether anything changed."""
    if len(server.ledger.cluster.roots()) < 2:
        return False
    now = server.ledger.now()
    try:
        recent = await server.ledger.read(lambda reader: reader.workers(seen_since=now - LIVE_S))
        remote = server.fleet.merge_remote(recent, now=now)
        if remote:
            await server.ledger.call(NoteElsewhere(workers=remote))
    except SwarmError as exc:
        log.warning("workers_elsewhere_unknown", error=str(exc))
        return False
    return bool(remote)


async def worker(server: ApiServer, call: Call) -> WorkerDetail | Refusal:
    """Get a worker and the tasks that it holds."""
    worker = find_worker(server, call.path("id"))
    if worker is None:
        return unknown_worker(call.path("id"))
    ref, now = worker.ref, server.ledger.now()
    leases, checked = await server.ledger.read(
        lambda reader: (reader.leases_of(ref), reader.spot_checks(now=now).get(ref))
    )
    cores = await read_cores(server)
    views = await add_credit(server, [view(server, worker, len(leases), checked, cores=cores.get(ref))])
    (item,) = await add_earnings(server, views)
    return copy_as(WorkerDetail, item, tasks=tuple(lease.task for lease in leases))


async def remove_worker(server: ApiServer, call: Call) -> Removed | Refusal:
    """Remove a worker and requeue its tasks.

    A worker that is still running reappears at its next poll. Revoke its API key to keep it out.
    """
    worker = find_worker(server, call.path("id"))
    if worker is None:
        return unknown_worker(call.path("id"))
    reason = call.queries["why"] or ""
    requeued: int = await server.ledger.call(RemoveWorker(worker=worker.ref, who=call.identity.owner, why=reason))
    server.fleet.remove(worker.ref)
    return Removed(id=call.path("id"), requeued=requeued)
