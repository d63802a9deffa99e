"""The worker list and worker detail pages."""

from __future__ import annotations

from typing import Any, Final

from rendezvous.api.operator import workers as workers_api
from rendezvous.api.resources import ApiServer
from rendezvous.dashboard.page import Page, PageRequest
from rendezvous.fleet.worker import Worker
from rendezvous.ledger.reader import LedgerReader
from swarm.model import Refusal, RefusalCode, Transition

PAGE_SIZE: Final = 100
MAX_RECENT_TASKS: Final = 15
#: The success rate covers this many of a worker's latest attempts.
RATED_ATTEMPTS: Final = 100
STATES: Final = {"": "Online", "busy": "Busy", "offline": "Offline", "all": "All"}


def _sort_key(entry: Worker) -> str:
    return f"{entry.name.casefold()} {workers_api.id_of(entry.ref)}"


async def workers(server: ApiServer, request: PageRequest) -> Page:
    """List workers by name. By default, only those that are online or have been refused are shown."""
    state, after = request.query("state"), request.query("after")
    active, spot_checks = await workers_api.read_worker_stats(server)
    states = {"": {"ready", "busy"}, "all": {"ready", "busy", "offline"}}.get(state, {state})
    cores = await workers_api.read_cores(server)

    def is_shown(entry: Worker) -> bool:
        return workers_api.get_state(server, entry, cores.get(entry.ref)) in states or (entry.is_refused and not state)

    matches = [entry for entry in server.fleet.all() if _sort_key(entry) > after and is_shown(entry)]
    matches.sort(key=_sort_key)
    views = [
        workers_api.view(
            server, entry, active.get(entry.ref, 0), spot_checks.get(entry.ref), cores=cores.get(entry.ref)
        )
        for entry in matches[:PAGE_SIZE]
    ]
    views = await workers_api.add_credit(server, views)
    return Page(
        "workers.html",
        {
            "workers": await workers_api.add_earnings(server, views, wait=False),
            "state": state,
            "states": STATES,
            "next": _sort_key(matches[PAGE_SIZE - 1]) if len(matches) > PAGE_SIZE else None,
        },
    )


async def worker(server: ApiServer, request: PageRequest) -> Page | Refusal:
    """Show a worker's key figures, active and recent tasks, quarantines and details."""
    entry = workers_api.find_worker(server, request.path("id"))
    if entry is None:
        return await _explain_unknown_worker(server, request.path("id"))
    ref, now = entry.ref, server.wall()
    cores = await workers_api.read_cores(server)

    def load(reader: LedgerReader) -> dict[str, Any]:
        tasks = [reader.task(lease.task, now=now) for lease in reader.leases_of(ref)]
        quarantines = [rule for rule in reader.quarantines(now=now, of=(ref.address, None)) if rule.worker == ref]
        spot_checks = reader.spot_checks(now=now).get(ref)
        view = workers_api.view(server, entry, len(tasks), spot_checks, cores=cores.get(ref))
        attempts = reader.recent_attempts(ref, RATED_ATTEMPTS)
        recent = [(attempt, reader.task(attempt.task)) for attempt in attempts[:MAX_RECENT_TASKS]]
        return {
            "tasks": [task for task in tasks if task is not None],
            "recent": [(attempt, task) for attempt, task in recent if task is not None],
            "attempts": len(attempts),
            "succeeded": sum(attempt.move == Transition.COMPLETE for attempt in attempts),
            "quarantines": quarantines,
            "worker": view,
        }

    context = await server.ledger.read(load)
    (context["worker"],) = await workers_api.add_earnings(server, [context["worker"]], wait=False)
    context["is_shared"] = sum(other.payout == entry.payout for other in server.fleet.all()) > 1
    return Page("worker.html", context)


async def _explain_unknown_worker(server: ApiServer, worker_id: str) -> Refusal:
    address = worker_id.partition(":")[0]
    if revoked_by := await server.ledger.read(lambda reader: reader.find_revoker(address), brief=True):
        return Refusal(RefusalCode.NOT_FOUND, f"this worker was revoked by {revoked_by}")
    if address == worker_id:  # several workers may share it
        return workers_api.unknown_worker(worker_id)
    return Refusal(RefusalCode.NOT_FOUND, "this worker was not found; it may have been removed")
