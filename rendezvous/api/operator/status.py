"""The swarm as a whole: totals, alerts, probes, metrics."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import structlog
from aiohttp import web

from rendezvous.api.http.envelope import compressed, like
from rendezvous.api.http.request import Call, Shown
from rendezvous.api.operator.admin import ActView, Approved, PauseView, QuarantineView, operation_view, pause_view
from rendezvous.api.operator.workers import id_of
from rendezvous.api.resources import Door
from rendezvous.funding import uncovered_tasks
from swarm import __version__
from swarm.model import Refusal, RefusalCode, Status
from swarm.protocol.poll import Stats
from swarm.wire import Answer, Page

if TYPE_CHECKING:
    from rendezvous.ledger.reader import LedgerReader

log = structlog.get_logger()

#: Operators' operations that the status shows.
LATEST_OPERATIONS: Final = 5
#: Quarantines that the status shows, those that last longest first.
SHOWN_QUARANTINES: Final = 20


class StatusView(Answer, frozen=True):
    """Totals: tasks by status, workers by state, slots."""

    name: str
    version: str
    admission: str
    #: ask or assign.
    mode: str
    tasks: dict[str, int]
    workers: dict[str, int]
    slots: int
    free_slots: int
    sessions: int
    uptime_s: float
    #: Accounts that did more tasks than final money on the chain covers: their workers soon ask for no more.
    awaiting_funding: int
    #: What the known workers counted together, each since its own start.
    counted: Stats
    #: What is left for results on the disk that has them, or of --max-disk; None where a Kubo doesn't say.
    store_free_bytes: int | None = None
    peer: str | None = None
    peer_addrs: tuple[str, ...] = ()
    alerts: tuple[AlertView, ...] = ()
    paused: tuple[PauseView, ...] = ()
    quarantines: tuple[QuarantineView, ...] = ()
    #: The pinned versions, by name.
    approved: tuple[Approved, ...] = ()
    #: The latest of what operators did; ``GET /v1/admin/acts`` has all.
    acts: tuple[ActView, ...] = ()


class AlertView(Answer, frozen=True):
    """What the operator should know, whom it is about (empty: the swarm), and what to do; ``since`` is Unix seconds."""

    code: str
    message: str
    hint: str
    since: float
    lasts_s: float
    subject: str = ""


class Health(Answer, frozen=True):
    """That the process answers, or that it can take work."""

    status: str


async def status(door: Door, call: Call) -> StatusView:
    """Totals of the swarm."""
    del call
    counts = await door.ledger.read(lambda reader: reader.counts())
    by_hand = await door.ledger.read(partial(_by_hand, now=door.wall()))
    uncovered = await door.ledger.read(lambda reader: uncovered_tasks(reader, door.site.payer))
    live = list(door.fleet.live())
    peer, room = door.site.peer(), await door.store.room()
    return StatusView(
        name=door.site.charter.name,
        version=__version__,
        admission=door.site.charter.admission,
        mode="assign" if door.waker.pushes else "ask",
        tasks={one.value: counts.get(one, 0) for one in Status},
        workers=_states(door),
        slots=sum(worker.slots for worker in live),
        free_slots=sum(worker.free_slots for worker in live),
        sessions=len(door.sessions),
        uptime_s=round(door.clock() - door.started_at, 1),
        awaiting_funding=len(uncovered),
        counted=_together([worker.stats for worker in door.fleet.all()]),
        store_free_bytes=None if room is None else room.free_bytes,
        peer=peer.id if peer else None,
        peer_addrs=peer.addrs if peer else (),
        alerts=_alerts(door),
        **by_hand,
    )


def _alerts(door: Door) -> tuple[AlertView, ...]:
    return tuple(like(AlertView, alert, lasts_s=round(door.wall() - alert.since, 1)) for alert in door.alerts.active)


async def alerts(door: Door, call: Call) -> Page:
    """What the operator should know now, and what to do about it; at most some hundreds, so one page."""
    del call
    return Page(items=_alerts(door))


def _by_hand(reader: LedgerReader, *, now: float) -> dict[str, Any]:
    """What operators ordered."""
    versions: dict[str, list[str]] = {}
    for pinned in reader.approvals():
        versions.setdefault(pinned.name, []).append(pinned.version)
    return {
        "paused": tuple(map(pause_view, reader.pauses())),
        "quarantines": tuple(
            like(QuarantineView, one, worker=id_of(one.worker), left_s=round(one.left_s, 1))
            for one in reader.quarantines(now=now, limit=SHOWN_QUARANTINES)
        ),
        "approved": tuple(Approved(name=name, versions=tuple(pinned)) for name, pinned in versions.items()),
        "acts": tuple(map(operation_view, reader.operations(limit=LATEST_OPERATIONS))),
    }


def _together(stats: Sequence[Stats]) -> Stats:
    return Stats(**{name: sum(getattr(one, name) for one in stats) for name in Stats.__struct_fields__})


def _states(door: Door) -> dict[str, int]:
    found = Counter(door.fleet.state(worker) for worker in door.fleet.all())
    return {state: found.get(state, 0) for state in ("ready", "busy", "offline")}


async def healthz(door: Door, call: Call) -> Health:
    """The process answers."""
    del door, call
    return Health(status="ok")


async def readyz(door: Door, call: Call) -> Shown[Health] | Refusal:
    """The root can take work: it isn't stopping, and its ledger can be written."""
    del call
    if door.is_stopping():
        return Refusal(RefusalCode.SHUTTING_DOWN, "the root is stopping")
    return await door.readiness.check() or Shown(value=Health(status="ready"))


async def metrics(door: Door, call: Call) -> web.Response:
    """For Prometheus."""
    from rendezvous.api.exposition import expose  # its library takes a while to import

    content_type, text = await expose(door, call.request.headers.get("Accept", ""))
    return compressed(web.Response(body=text, headers={"Content-Type": content_type}), call.request)
