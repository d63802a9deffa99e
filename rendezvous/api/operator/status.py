"""Endpoints for swarm status, alerts, health checks and metrics."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from functools import partial
from itertools import chain
from typing import Any, Final

import msgspec
from aiohttp import web

from rendezvous.alerts.funding import uncovered_tasks
from rendezvous.api.http.envelope import compressed, copy_as
from rendezvous.api.http.request import Call, CustomResponse
from rendezvous.api.operator.admin import ActView, Approved, PauseView, QuarantineView, operation_view, pause_view
from rendezvous.api.operator.trust import find_trust_stalls
from rendezvous.api.operator.workers import get_state, id_of, read_cores, sum_cores
from rendezvous.api.resources import ApiServer
from rendezvous.fleet.cores import Cores
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.reader import LedgerReader
from rendezvous.store.waits import read_capacity
from swarm import __version__
from swarm.content.calls import CODE_KIND, list_functions, list_senders
from swarm.model import Refusal, RefusalCode, Status
from swarm.protocol.poll import Stats
from swarm.protocol.readiness import LEDGER_TIME_HEADER
from swarm.wire import Page, Response
from swarm.wire.components import Components
from swarm.wire.workers import Stall

#: Number of audit log entries in the status.
LATEST_OPERATIONS: Final = 5
#: Number of quarantines in the status, longest remaining first.
MAX_LISTED_QUARANTINES: Final = 20


class StatusView(Response, frozen=True):
    """A summary of the swarm: tasks by status, workers by state, slots, alerts and operator rules."""

    name: str
    version: str
    admission: str
    #: The dispatch mode: ``ask`` or ``assign``.
    mode: str
    tasks: dict[str, int]
    workers: dict[str, int]
    slots: int
    free_slots: int
    sessions: int
    uptime_s: float
    #: Number of accounts whose work exceeds their finalized funding. Their workers will soon stop claiming tasks.
    awaiting_funding: int
    #: The sum of all known workers' counters, each since that worker started.
    counted: Stats
    #: Free space for results, on disk or within --max-disk. None if Kubo does not report it.
    store_free_bytes: int | None = None
    #: The root stores results in a Kubo node that shares them with any IPFS peer.
    are_results_public: bool = False
    peer: str | None = None
    peer_addrs: tuple[str, ...] = ()
    alerts: tuple[AlertView, ...] = ()
    paused: tuple[PauseView, ...] = ()
    quarantines: tuple[QuarantineView, ...] = ()
    #: The pinned versions, by name.
    approved: tuple[Approved, ...] = ()
    #: The latest audit log entries. ``GET /v1/admin/acts`` lists all of them.
    acts: tuple[ActView, ...] = ()
    #: The jobs that wait for a trusted worker.
    stalls: tuple[Stall, ...] = ()
    #: The cores that live workers offer to function calls, and how many of them have one.
    cores: int = 0
    busy_cores: int = 0
    #: The number of function calls that live workers hold.
    active_calls: int = 0
    #: The number of live workers that offer each version of each function.
    functions: dict[str, dict[str, int]] = msgspec.field(default_factory=dict)
    #: The number of live workers that accept code from any requester that may send it.
    code_workers: int = 0
    #: The number of live workers that accept code only from named requesters, for each of those names.
    code_workers_by_sender: dict[str, int] = msgspec.field(default_factory=dict)
    components: Components | None = None
    #: Rewards that are earned but not paid. Absent if the swarm has never paid, or while payments are being added up.
    pending_wei: str | None = None


class WebhookTestView(Response, frozen=True):
    """The outcome of a test alert. ``status`` is the webhook's HTTP status, and is absent if it did not respond."""

    is_delivered: bool
    message: str
    status: int | None = None


class AlertView(Response, frozen=True):
    """An active alert, with a suggested fix in ``hint``.

    ``subject`` is empty if the alert concerns the whole swarm. ``since`` is a Unix timestamp.
    """

    code: str
    message: str
    hint: str
    since: float
    lasts_s: float
    subject: str = ""


class Health(Response, frozen=True):
    """The result of a liveness or readiness check."""

    status: str


async def status(server: ApiServer, call: Call) -> StatusView:
    """Get a summary of the swarm's tasks, workers and alerts."""
    counts = await server.ledger.read(lambda reader: reader.counts())
    operator_state = await server.ledger.read(partial(_read_operator_state, now=server.wall()))
    uncovered = await server.ledger.read(lambda reader: uncovered_tasks(reader, server.publisher.payer))
    slots = server.fleet.count_slots(await server.ledger.read(lambda reader: reader.active_by_worker()))
    peer, capacity = server.publisher.peer(), await read_capacity(server.store)
    cores = await read_cores(server)
    total_cores = sum_cores(server, cores)
    senders = _list_accepted_senders(server)
    totals = await server.money.read_totals(wait=False)
    return StatusView(
        name=server.publisher.charter.name,
        version=__version__,
        admission=server.publisher.charter.admission,
        mode="assign" if server.waker.pushes else "ask",
        tasks={state.value: counts.get(state, 0) for state in Status},
        workers=_count_worker_states(server, cores),
        cores=total_cores.total or 0,
        busy_cores=total_cores.busy or 0,
        active_calls=total_cores.calls,
        functions=_count_functions(server),
        code_workers=senders.count([]),
        code_workers_by_sender=dict(Counter(chain.from_iterable(senders)).most_common()),
        slots=slots.total,
        free_slots=slots.free,
        sessions=len(server.sessions),
        uptime_s=round(server.clock() - server.started_at, 1),
        awaiting_funding=len(uncovered),
        counted=_sum_stats([worker.stats for worker in server.fleet.all()]),
        store_free_bytes=None if capacity is None else capacity.free_bytes,
        are_results_public=server.ledger.store_access.is_public,
        peer=peer.id if peer else None,
        peer_addrs=peer.addrs if peer else (),
        components=server.components,
        pending_wei=None if totals is None else str(totals.owed_wei),
        alerts=_alert_views(server),
        stalls=await find_trust_stalls(server),
        **operator_state,
    )


def _alert_views(server: ApiServer) -> tuple[AlertView, ...]:
    return tuple(
        copy_as(AlertView, alert, lasts_s=round(server.wall() - alert.since, 1)) for alert in server.alerts.active
    )


async def alerts(server: ApiServer, call: Call) -> Page:
    """List active alerts with suggested fixes.

    There are at most a few hundred, so the list is not paginated.
    """
    return Page(items=_alert_views(server))


async def send_test_alert(server: ApiServer, call: Call) -> WebhookTestView | Refusal:
    """Post a test alert to the webhook and report its response."""
    if server.webhook is None:
        return Refusal(RefusalCode.WRONG_STATUS, "this root has no webhook; start it with --alert-webhook URL")
    attempt = await server.webhook.send_test(call.identity.owner)
    return WebhookTestView(is_delivered=attempt.is_delivered, message=str(attempt), status=attempt.status)


def _read_operator_state(reader: LedgerReader, *, now: float) -> dict[str, Any]:
    """Return the status fields for operator rules and the audit log."""
    versions: dict[str, list[str]] = {}
    for pinned in reader.approvals():
        versions.setdefault(pinned.name, []).append(pinned.version)
    return {
        "paused": tuple(map(pause_view, reader.list_effective_pauses())),
        "quarantines": tuple(
            copy_as(QuarantineView, entry, worker=id_of(entry.worker), left_s=round(entry.left_s, 1))
            for entry in reader.quarantines(now=now, limit=MAX_LISTED_QUARANTINES)
        ),
        "approved": tuple(Approved(name=name, versions=tuple(pinned)) for name, pinned in versions.items()),
        "acts": tuple(map(operation_view, reader.operations(limit=LATEST_OPERATIONS))),
    }


def _sum_stats(stats: Sequence[Stats]) -> Stats:
    return Stats(**{name: sum(getattr(entry, name) for entry in stats) for name in Stats.__struct_fields__})


def _count_functions(server: ApiServer) -> dict[str, dict[str, int]]:
    counts: dict[str, Counter[str]] = {}
    for worker in server.fleet.live():
        for name, version in list_functions(worker.hello.task_kinds if worker.hello else {}).items():
            counts.setdefault(name, Counter())[version] += 1
    return {name: dict(counts[name].most_common()) for name in sorted(counts)}


def _list_accepted_senders(server: ApiServer) -> list[list[str]]:
    """Return the senders that each live worker with ``--accept-code`` is limited to, if any."""
    return [list_senders(worker.facts.labels) for worker in server.fleet.live() if CODE_KIND in worker.facts.kinds]


def _count_worker_states(server: ApiServer, cores: Mapping[WorkerRef, Cores]) -> dict[str, int]:
    counts = Counter(get_state(server, worker, cores.get(worker.ref)) for worker in server.fleet.all())
    return {state: counts.get(state, 0) for state in ("ready", "busy", "offline")}


async def healthz(server: ApiServer, call: Call) -> Health:
    """Check that the root is running (liveness probe)."""
    return Health(status="ok")


async def readyz(server: ApiServer, call: Call) -> CustomResponse[Health] | Refusal:
    """Check that the root can accept work (readiness probe).

    The check fails if the root is shutting down or its ledger is not writable.
    """
    if server.is_stopping():
        return Refusal(RefusalCode.SHUTTING_DOWN, "the root is shutting down")
    if refusal := await server.readiness.check():
        return refusal
    return CustomResponse(value=Health(status="ready"), headers={LEDGER_TIME_HEADER: f"{server.wall():.0f}"})


async def metrics(server: ApiServer, call: Call) -> web.Response:
    """Get metrics in Prometheus or OpenMetrics format."""
    from rendezvous.api.exposition import expose  # prometheus_client is slow to import

    content_type, text = await expose(server, call.request.headers.get("Accept", ""))
    return compressed(web.Response(body=text, headers={"Content-Type": content_type}), call.request)
