"""The worker list and worker detail pages."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from rendezvous.api.operator import workers as workers_api
from rendezvous.api.resources import Door
from rendezvous.dashboard.page import Page, PageRequest, PageRoute
from swarm.model import Refusal

if TYPE_CHECKING:
    from rendezvous.ledger.reader import LedgerReader

A_PAGE: Final = 100
STATES: Final = {"": "Online", "busy": "Busy", "offline": "Offline", "all": "All"}


async def workers(door: Door, request: PageRequest) -> Page:
    """List workers. By default, only those that are online are shown."""
    state, after = request.query("state"), request.query("after")
    active, spot_checks = await workers_api.held_and_checked(door)
    states = {"": {"ready", "busy"}, "all": {"ready", "busy", "offline"}}.get(state, {state})
    matches = [
        entry
        for entry in door.fleet.all()
        if workers_api.id_of(entry.ref) > after and door.fleet.state(entry) in states
    ]
    views = [
        workers_api.view(door, entry, active.get(entry.ref, 0), spot_checks.get(entry.ref))
        for entry in matches[:A_PAGE]
    ]
    return Page(
        "workers.html",
        {
            "workers": views,
            "state": state,
            "states": STATES,
            "next": views[-1].id if len(matches) > A_PAGE else None,
        },
    )


async def worker(door: Door, request: PageRequest) -> Page | Refusal:
    """Show a worker's details, active tasks and quarantines."""
    entry = workers_api.find_worker(door, request.path("id"))
    if entry is None:
        return workers_api.unknown_worker(request.path("id"))
    ref, now = entry.ref, door.wall()

    def load(reader: LedgerReader) -> dict[str, Any]:
        tasks = [reader.task(lease.task, now=now) for lease in reader.leases_of(ref)]
        quarantines = [rule for rule in reader.quarantines(now=now, of=(ref.address, None)) if rule.worker == ref]
        spot_checks = reader.spot_checks(now=now).get(ref)
        view = workers_api.view(door, entry, len(tasks), spot_checks)
        return {"tasks": [task for task in tasks if task is not None], "quarantines": quarantines, "worker": view}

    return Page("worker.html", await door.ledger.read(load))


WORKERS: Final[tuple[PageRoute, ...]] = (
    PageRoute(path="/workers", handler=workers, live=True, tab="Workers"),
    PageRoute(path="/workers/{id}", handler=worker, live=True),
)
