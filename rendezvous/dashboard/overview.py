"""The overview page: running jobs, problems, sites and workers."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Final

from rendezvous.api.resources import ApiServer
from rendezvous.dashboard import problems
from rendezvous.dashboard.page import Page, PageRequest
from rendezvous.dashboard.progress import forecasts
from rendezvous.dashboard.sites import list_active_sites
from swarm.model import TERMINAL, Status

if TYPE_CHECKING:
    from rendezvous.ledger.reader import LedgerReader

MAX_JOBS: Final = 10
MAX_SITES: Final = 8
MAX_PROBLEMS: Final = 12


def _is_running(reader: LedgerReader, job: str) -> bool:
    view = reader.job(job)
    return view is not None and not view.done


async def overview(server: ApiServer, request: PageRequest) -> Page:
    del request
    now, alerts = server.wall(), server.alerts.active

    def load(reader: LedgerReader) -> dict[str, Any]:
        jobs = reader.running_jobs(MAX_JOBS)
        return {
            "jobs": jobs,
            "forecasts": forecasts(reader, jobs, now=now),
            "counts": reader.counts(),
            "sites": list_active_sites(reader, MAX_SITES, now=now),
            "pauses": reader.pauses(),
            "failed": reader.dead_letters(),
            "alerts": list(problems.from_alerts(alerts, is_running=partial(_is_running, reader))),
        }

    context = await server.ledger.read(load)
    live = list(server.fleet.live())
    unfinished = sum(tasks for status, tasks in context["counts"].items() if status not in TERMINAL)
    all_problems = [
        *problems.without_workers(unfinished, len(live)),
        *context.pop("alerts"),
        *problems.from_pauses(context.pop("pauses")),
        *problems.from_dead_letters(context.pop("failed"), context["counts"][Status.FAILED]),
    ]
    return Page(
        "overview.html",
        {
            **context,
            "urgent": [problem for problem in all_problems if problem.is_urgent],
            "problems": sorted(all_problems, key=lambda problem: not problem.is_urgent)[:MAX_PROBLEMS],
            "omitted": max(0, len(all_problems) - MAX_PROBLEMS),
            "workers": len(live),
            "offline": server.fleet.count() - len(live),
            "slots": sum(worker.slots for worker in live),
            "free": sum(worker.free_slots for worker in live),
        },
    )
