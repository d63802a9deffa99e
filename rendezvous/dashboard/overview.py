"""The first page: which jobs run, what needs a person and what mends it, the sites, the workers."""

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
#: Alerts and pauses that the page names.
PROBLEMS_SHOWN: Final = 12


def _runs(reader: LedgerReader, job: str) -> bool:
    view = reader.job(job)
    return view is not None and not view.done


async def overview(door: Door, request: PageRequest) -> Page:
    """How the swarm is."""
    del request
    now, alerts = door.wall(), door.alerts.active

    def look(reader: LedgerReader) -> dict[str, Any]:
        jobs = reader.running_jobs(JOBS_SHOWN)
        return {
            "jobs": jobs,
            "forecasts": forecasts(reader, jobs, now=now),
            "counts": reader.counts(),
            "sites": at_work(reader, SITES_SHOWN, now=now),
            "pauses": reader.pauses(),
            "failed": reader.dead_letters(),
            "alerts": list(problems.of_alerts(alerts, runs=partial(_runs, reader))),
        }

    found = await door.ledger.read(look)
    live = list(door.fleet.live())
    unfinished = sum(tasks for status, tasks in found["counts"].items() if status not in TERMINAL)
    needs = [
        *problems.without_workers(unfinished, len(live)),
        *found.pop("alerts"),
        *problems.of_pauses(found.pop("pauses")),
        *problems.of_dead_letters(found.pop("failed"), found["counts"][Status.FAILED]),
    ]
    return Page(
        "overview.html",
        {
            **found,
            "urgent": [problem for problem in needs if problem.is_urgent],
            "problems": sorted(needs, key=lambda problem: not problem.is_urgent)[:PROBLEMS_SHOWN],
            "left_out": max(0, len(needs) - PROBLEMS_SHOWN),
            "workers": len(live),
            "gone": door.fleet.count() - len(live),
            "slots": sum(worker.slots for worker in live),
            "free": sum(worker.free_slots for worker in live),
        },
    )
