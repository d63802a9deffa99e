"""The overview page: running jobs, problems, sites and workers."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Final

from rendezvous.api.resources import Door
from rendezvous.dashboard import problems
from rendezvous.dashboard.page import Page, PageRequest
from rendezvous.dashboard.progress import forecasts
from rendezvous.dashboard.sites import at_work
from swarm.model import TERMINAL, Status

if TYPE_CHECKING:
    from rendezvous.ledger.reader import LedgerReader

JOBS_SHOWN: Final = 10
SITES_SHOWN: Final = 8
PROBLEMS_SHOWN: Final = 12


def _is_running(reader: LedgerReader, job: str) -> bool:
    view = reader.job(job)
    return view is not None and not view.done


async def overview(door: Door, request: PageRequest) -> Page:
    del request
    now, alerts = door.wall(), door.alerts.active

    def load(reader: LedgerReader) -> dict[str, Any]:
        jobs = reader.running_jobs(JOBS_SHOWN)
        return {
            "jobs": jobs,
            "forecasts": forecasts(reader, jobs, now=now),
            "counts": reader.counts(),
            "sites": at_work(reader, SITES_SHOWN, now=now),
            "pauses": reader.pauses(),
            "failed": reader.dead_letters(),
            "alerts": list(problems.of_alerts(alerts, runs=partial(_is_running, reader))),
        }

    context = await door.ledger.read(load)
    live = list(door.fleet.live())
    unfinished = sum(tasks for status, tasks in context["counts"].items() if status not in TERMINAL)
    all_problems = [
        *problems.without_workers(unfinished, len(live)),
        *context.pop("alerts"),
        *problems.of_pauses(context.pop("pauses")),
        *problems.of_dead_letters(context.pop("failed"), context["counts"][Status.FAILED]),
    ]
    return Page(
        "overview.html",
        {
            **context,
            "urgent": [problem for problem in all_problems if problem.is_urgent],
            "problems": sorted(all_problems, key=lambda problem: not problem.is_urgent)[:PROBLEMS_SHOWN],
            "omitted": max(0, len(all_problems) - PROBLEMS_SHOWN),
            "workers": len(live),
            "offline": door.fleet.count() - len(live),
            "slots": sum(worker.slots for worker in live),
            "free": sum(worker.free_slots for worker in live),
        },
    )
