"""Workers: who is online, what each is doing, and its quarantines."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from rendezvous.api.operator import workers as nodes
from rendezvous.api.resources import Door
from rendezvous.dashboard.page import Page, PageRequest, PageRoute
from swarm.model import Refusal

if TYPE_CHECKING:
    from rendezvous.ledger.reader import LedgerReader

A_PAGE: Final = 100
STATES: Final = {"": "Online", "busy": "Busy", "offline": "Offline", "all": "All"}


async def workers(door: Door, request: PageRequest) -> Page:
    """The workers, those that are online unless others are asked for."""
    state, after = request.query("state"), request.query("after")
    active, checked = await nodes.held_and_checked(door)
    wanted = {"": {"ready", "busy"}, "all": {"ready", "busy", "offline"}}.get(state, {state})
    chosen = [one for one in door.fleet.all() if nodes.id_of(one.ref) > after and door.fleet.state(one) in wanted]
    shown = [nodes.view(door, one, active.get(one.ref, 0), checked.get(one.ref)) for one in chosen[:A_PAGE]]
    return Page(
        "workers.html",
        {
            "workers": shown,
            "state": state,
            "states": STATES,
            "next": shown[-1].id if len(chosen) > A_PAGE else None,
        },
    )


async def worker(door: Door, request: PageRequest) -> Page | Refusal:
    """One worker."""
    found = nodes.find_worker(door, request.path("id"))
    if found is None:
        return nodes.unknown_worker(request.path("id"))
    ref, now = found.ref, door.wall()

    def look(reader: LedgerReader) -> dict[str, Any]:
        tasks = [reader.task(lease.task, now=now) for lease in reader.leases_of(ref)]
        kept_off = [one for one in reader.quarantines(now=now, of=(ref.address, None)) if one.worker == ref]
        checked = reader.spot_checks(now=now).get(ref)
        shown = nodes.view(door, found, len(tasks), checked)
        return {"tasks": [task for task in tasks if task is not None], "quarantines": kept_off, "worker": shown}

    return Page("worker.html", await door.ledger.read(look))


WORKERS: Final[tuple[PageRoute, ...]] = (
    PageRoute(path="/workers", handler=workers, live=True, tab="Workers"),
    PageRoute(path="/workers/{id}", handler=worker, live=True),
)
