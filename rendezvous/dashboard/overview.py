"""The overview page: key figures, throughput, problems, recent jobs, workers and spending."""

from __future__ import annotations

import heapq
from collections import defaultdict
from collections.abc import Container, Mapping
from functools import partial
from typing import Any, Final

from rendezvous.api.operator import workers as workers_api
from rendezvous.api.resources import ApiServer
from rendezvous.api.throughput import STEPS_S
from rendezvous.dashboard import problems
from rendezvous.dashboard.charts import build_swarm_chart, measure_rates
from rendezvous.dashboard.page import Page, PageRequest
from rendezvous.dashboard.progress import forecasts
from rendezvous.dashboard.sites import list_active_sites
from rendezvous.fleet.cores import Cores
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.policy.pauses import Scope
from rendezvous.ledger.reader import LedgerReader
from rendezvous.ledger.state.job_queues import USAGE_DAYS
from swarm.model import TERMINAL, Status
from swarm.wire import JobView

MAX_JOBS: Final = 8
MAX_SITES: Final = 8
MAX_WORKERS: Final = 8
#: Urgent problems lead the page, so only a few are expanded.
MAX_PROBLEMS: Final = 3
MAX_LISTED_PROBLEMS: Final = 12
#: The duration of the chart's bars → the period that it then covers.
PERIODS: Final = dict(zip(STEPS_S, ("5 min", "1 hour", "24 hours"), strict=True))


def _is_running(reader: LedgerReader, job: str) -> bool:
    view = reader.job(job)
    return view is not None and not view.done


def _list_recent_jobs(reader: LedgerReader) -> list[JobView]:
    """Return the running jobs, followed by the latest others."""
    jobs = {job.id: job for job in (*reader.running_jobs(MAX_JOBS), *reader.jobs(limit=MAX_JOBS).items)}
    return list(jobs.values())[:MAX_JOBS]


def _describe_workers(server: ApiServer, cores: Mapping[WorkerRef, Cores]) -> dict[str, Any]:
    """Count the workers, and list the online ones that have done the most, then offline ones."""
    fleet = server.fleet
    live = list(fleet.live())
    listed = heapq.nlargest(MAX_WORKERS, fleet.all(), key=lambda entry: (fleet.is_live(entry), entry.stats.tasks_done))
    listed.sort(key=lambda entry: (not fleet.is_live(entry), entry.name.casefold()))  # keep rows in place
    return {
        "workers": [workers_api.view(server, entry, active=0, cores=cores.get(entry.ref)) for entry in listed],
        "cores": workers_api.sum_cores(server, cores),
        "online": len(live),
        "offline": fleet.count() - len(live),
    }


def _describe_core_use(reader: LedgerReader, live: Container[WorkerRef], now: float) -> dict[str, Any]:
    """Add up the cores in use and the core-hours, by requester and by machine."""
    requesters: defaultdict[str, dict[str, float]] = defaultdict(lambda: {"cores": 0, "hours": 0.0})
    machines = requesters.copy()
    amounts = [
        (one.owner, one.worker, "cores", float(one.cores)) for one in reader.list_held_cores() if one.worker in live
    ]
    for owner, worker, used_s in reader.list_core_time(days=USAGE_DAYS, now=now):
        amounts.append((owner, worker, "hours", used_s / 3600))
    for owner, worker, unit, amount in amounts:
        requesters[owner][unit] += amount
        machines[workers_api.id_of(worker)][unit] += amount
    return {"requesters": requesters, "machines": machines, "limits": reader.list_core_limits(), "days": USAGE_DAYS}


async def overview(server: ApiServer, request: PageRequest) -> Page:
    now, alerts = server.wall(), server.alerts.active
    step_s = next((step_s for step_s in PERIODS if str(step_s) == request.query("step")), STEPS_S[0])
    workers = _describe_workers(server, await workers_api.read_cores(server))
    workers["workers"] = await workers_api.add_credit(server, workers["workers"])
    live = {worker.ref for worker in server.fleet.live()}

    def load(reader: LedgerReader) -> dict[str, Any]:
        jobs, counts, pauses = _list_recent_jobs(reader), reader.counts(), reader.list_effective_pauses()
        unfinished = sum(tasks for status, tasks in counts.items() if status not in TERMINAL)
        found = [
            *problems.without_workers(unfinished, workers["online"]),
            *problems.from_alerts(alerts, is_running=partial(_is_running, reader)),
            *problems.from_dead_letters(reader.dead_letters(), counts[Status.FAILED]),
            *problems.from_pauses(pauses),
        ]
        return {
            "jobs": jobs,
            "forecasts": forecasts(reader, jobs, now=now, server=server),
            "paused": {pause.name for pause in pauses if pause.scope is Scope.JOB},
            "counts": counts,
            "core_use": _describe_core_use(reader, live, now),
            "active": reader.active_by_worker(),
            "sites": list_active_sites(reader, MAX_SITES, now=now),
            "urgent": [problem for problem in found if problem.is_urgent],
            "minor": [problem for problem in found if not problem.is_urgent],
        }

    context = await server.ledger.read(load)
    return Page(
        "overview.html",
        {
            **context,
            **workers,
            "slots": server.fleet.count_slots(context["active"]),
            "is_paid": server.publisher.payer is not None,
            "totals": await server.money.read_totals(wait=False),
            "costs": await server.money.read_costs([job.id for job in context["jobs"]], wait=False),
            "chart": build_swarm_chart(server.throughput, step_s, now=now),
            "rates": measure_rates(server.throughput, now=now),
            "started_at": server.throughput.started_at,
            "periods": PERIODS,
            "max_problems": MAX_PROBLEMS,
            "max_listed": MAX_LISTED_PROBLEMS,
        },
    )
