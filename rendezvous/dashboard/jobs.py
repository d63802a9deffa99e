"""The job list and job detail pages."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Any, Final

from rendezvous.api.operator.workers import id_of
from rendezvous.api.preparations import describe_preparations
from rendezvous.api.requester.tasks import WhyView, explain_task
from rendezvous.api.resources import ApiServer
from rendezvous.api.stalls import find_job_stalls, read_funding_stall
from rendezvous.dashboard.charts import build_job_chart
from rendezvous.dashboard.failures import EXPLANATIONS
from rendezvous.dashboard.page import Page, PageRequest
from rendezvous.dashboard.progress import forecasts
from rendezvous.ledger.policy.pauses import Scope, pauses_of
from rendezvous.ledger.reader import LedgerReader
from rendezvous.ledger.readers.jobs import slowest_s
from swarm.client.jobs.remedies import format_remedy
from swarm.content.task_names import is_call_task
from swarm.model import Refusal, RefusalCode
from swarm.stored_text import read_rate_limit
from swarm.system.text.forecast import Forecast
from swarm.wire import JobView

PAGE_SIZE: Final = 25
#: Maximum number of jobs scanned to fill one page of a filtered list.
MAX_SCANNED_JOBS: Final = 1_000
#: Number of sites for which the page explains why the next task is waiting.
MAX_EXPLAINED_SITES: Final = 3
MAX_SITES: Final = 20
MAX_PREPARING_WORKERS: Final = 10
#: If that is not enough for a job's report, one of the page's next updates has it.
REPORT_WAIT_S: Final = 0.1
STATES: Final = {"": "All", "running": "Running", "ended": "Finished"}


async def jobs(server: ApiServer, request: PageRequest) -> Page:
    """List jobs, newest first."""
    state, owner = request.query("state"), request.query("owner")
    now = server.wall()

    def load(reader: LedgerReader) -> dict[str, Any]:
        matches: list[JobView] = []
        cursor: str | None = request.query("cursor") or None
        for _ in range(0, MAX_SCANNED_JOBS, PAGE_SIZE):
            page = reader.jobs(owner or None, cursor, PAGE_SIZE - len(matches))
            matches += [job for job in page.items if state not in STATES or not state or job.done == (state == "ended")]
            cursor = page.next
            if cursor is None or len(matches) == PAGE_SIZE:
                break
        paused = {pause.name for pause in reader.pauses() if pause.scope is Scope.JOB}
        return {
            "jobs": matches,
            "next": cursor,
            "forecasts": forecasts(reader, matches, now=now, server=server),
            "paused": paused,
        }

    context = await server.ledger.read(load)
    costs = await server.money.read_costs([job.id for job in context["jobs"]], wait=False)
    return Page("jobs.html", {**context, "costs": costs, "state": state, "owner": owner, "states": STATES})


async def job(server: ApiServer, request: PageRequest) -> Page | Refusal:
    """Show a job's progress, verdict, queued sites, fields, failures and skipped links."""
    job_id, now = request.path("id"), server.wall()

    def load(reader: LedgerReader) -> dict[str, Any] | None:
        view = reader.job(job_id)
        if view is None:
            return None
        samples = reader.samples(view, now=now)
        sites = [] if view.done else reader.sites_of(job_id)
        first = reader.tasks(None, job_id, limit=1).items
        is_held = read_funding_stall(server, reader, view) is not None
        pause = None if view.done else pauses_of(reader.pauses()).jobs.get(job_id)
        return {
            "job": view,
            "has_calls": "functions" in server.apps.names and any(map(is_call_task, first)),
            "forecast": Forecast(samples, slowest_s=slowest_s(sites), is_held=is_held),
            "chart": build_job_chart(reader, view, samples),
            "sites": sites[:MAX_SITES],
            "failures": reader.failures(job_id) if view.counts.get("failed") else [],
            "pause": pause,
            "spec": first[0].spec if first else {},
        }

    context = await server.ledger.read(load)
    if context is None:
        return Refusal(RefusalCode.NOT_FOUND, f"job {job_id[:40]} not found; it may have been deleted")
    next_tasks = [] if context["pause"] else [site.task for site in context["sites"][:MAX_EXPLAINED_SITES]]
    diagnoses = await asyncio.gather(*map(partial(explain_task, server, owner=None), next_tasks))
    view: JobView = context["job"]
    crawl: dict[str, Any] = {"command": None, "report": None, "fields": None}
    if "crawler" in server.apps.names:
        crawl = await _load_crawl(server, view, has_fields=bool(context["spec"].get("extract")))
    return Page(
        "job.html",
        {
            **context,
            **(await _load_calls(server, view) if context["has_calls"] else {"summary": None, "stream": None}),
            **crawl,
            "wait_reasons": {
                diagnosis.task: _describe_wait(diagnosis) for diagnosis in diagnoses if isinstance(diagnosis, WhyView)
            },
            "cost": (await server.money.read_costs([job_id], wait=False)).get(job_id),
            "preparations": () if view.done else describe_preparations(server, job_id, limit=MAX_PREPARING_WORKERS),
            "stalls": await find_job_stalls(server, view),
            "format_remedy": format_remedy,
            "explanations": EXPLANATIONS,
        },
    )


async def _load_crawl(server: ApiServer, job: JobView, *, has_fields: bool) -> dict[str, Any]:
    from rendezvous.apps.crawler.ledger.field_stats import FieldReader
    from rendezvous.apps.crawler.services import CrawlerServices
    from rendezvous.dashboard.submissions import read_submission
    from swarm.apps.crawler.jobs.crawls import format_command
    from swarm.apps.crawler.links.skips import explain
    from swarm.apps.crawler.reports.builder import MAX_JUDGED_TASKS

    submission = await server.ledger.read(lambda reader: read_submission(reader, job.id))
    report = None
    if job.total <= MAX_JUDGED_TASKS:
        report = await server.apps.get(CrawlerServices).reports.get(job, wait_s=REPORT_WAIT_S)
    fields = None
    if has_fields:
        fields = await server.ledger.read(lambda reader: FieldReader(reader).fields(job.id))
    command = submission and format_command(submission)
    return {"command": command, "report": report, "fields": fields, "explain_skip": explain}


async def _load_calls(server: ApiServer, job: JobView) -> dict[str, Any]:
    from rendezvous.apps.functions.api.calls import list_worker_names, summarize_calls
    from rendezvous.apps.functions.ledger.calls import CallReader
    from rendezvous.dashboard.task_stream import build_task_stream

    now = server.wall()
    names = list_worker_names(server)
    cores = {id_of(one.ref): one.facts.resources.cores for one in server.fleet.all() if one.facts.resources}

    def load(reader: LedgerReader) -> dict[str, Any]:
        attempts = CallReader(reader).job_attempts(job, now=now)
        summary = summarize_calls(reader, job, attempts, names)
        return {"summary": summary, "stream": build_task_stream(attempts.recent, summary.workers, cores)}

    return await server.ledger.read(load)


def _describe_wait(diagnosis: WhyView) -> str:
    """Return the rate limit message if that is the only obstacle, and otherwise the general summary."""
    refusals = [worker.refusal for worker in diagnosis.workers]
    if refusals and all(refusal and refusal.code == RefusalCode.HOST_PACED for refusal in refusals):
        return read_rate_limit(next(refusal.message for refusal in refusals if refusal))
    return diagnosis.message
