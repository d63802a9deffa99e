"""Jobs: the list of them, and how one goes, what holds it, what it left out, and what failed."""

from __future__ import annotations

import asyncio
import shlex
from collections.abc import Mapping
from functools import partial
from typing import Any, Final

from rendezvous.api.requester.tasks import WhyView, why_waits
from rendezvous.api.resources import Door
from rendezvous.dashboard.failures import MEANING
from rendezvous.dashboard.page import Page, PageRequest
from rendezvous.dashboard.progress import chart_of, forecasts
from rendezvous.ledger.reader import LedgerReader
from rendezvous.ledger.readers.jobs import slowest_s
from rendezvous.policy.pauses import Scope
from swarm.forecast import Forecast
from swarm.model import Refusal, RefusalCode
from swarm.urls.skips import explain
from swarm.wire import REQUEST, AcceptedBy, CrawlRules, JobView, OnDrop

A_PAGE: Final = 25
#: Of a list that leaves jobs out, so many are looked at for one page.
MOST_LOOKED_AT: Final = 1_000
#: Sites whose next task is asked why it waits.
SITES_ASKED: Final = 3
SITES_SHOWN: Final = 20
STATES: Final = {"": "All", "running": "Running", "ended": "Ended"}


def no_job(job: str) -> Refusal:
    """There is none."""
    return Refusal(RefusalCode.NOT_FOUND, f"there is no job {job[:40]}")


async def jobs(door: Door, request: PageRequest) -> Page:
    """A page of jobs, the newest first."""
    state, owner = request.query("state"), request.query("owner")
    now = door.wall()

    def look(reader: LedgerReader) -> dict[str, Any]:
        found: list[JobView] = []
        cursor: str | None = request.query("cursor") or None
        for _ in range(0, MOST_LOOKED_AT, A_PAGE):
            page = reader.jobs(owner or None, cursor, A_PAGE - len(found))
            found += [job for job in page.items if state not in STATES or not state or job.done == (state == "ended")]
            cursor = page.next
            if cursor is None or len(found) == A_PAGE:
                break
        paused = {one.name for one in reader.pauses() if one.scope is Scope.JOB}
        return {"jobs": found, "next": cursor, "forecasts": forecasts(reader, found, now=now), "paused": paused}

    chosen = {"state": state, "owner": owner, "states": STATES}
    return Page("jobs.html", {**await door.ledger.read(look), **chosen})


async def job(door: Door, request: PageRequest) -> Page | Refusal:
    """One job."""
    id_, now = request.path("id"), door.wall()

    def look(reader: LedgerReader) -> dict[str, Any] | None:
        view = reader.job(id_)
        if view is None:
            return None
        samples = reader.samples(view, now=now)
        sites = [] if view.done else reader.sites_of(id_)
        first = reader.tasks(None, id_, limit=1).items
        return {
            "job": view,
            "forecast": Forecast(samples, slowest_s=slowest_s(sites)),
            "chart": chart_of(samples),
            "sites": sites[:SITES_SHOWN],
            "failures": reader.failures(id_) if view.counts.get("failed") else [],
            "pause": next((one for one in reader.pauses() if one.scope is Scope.JOB and one.name == id_), None),
            "spec": first[0].spec if first else {},
            "fields": reader.fields(id_) if first and first[0].spec.get("extract") else None,
        }

    found = await door.ledger.read(look)
    if found is None:
        return no_job(id_)
    asked = [] if found["pause"] else [site.task for site in found["sites"][:SITES_ASKED]]
    whys = await asyncio.gather(*map(partial(why_waits, door, owner=None), asked))
    view: JobView = found["job"]
    return Page(
        "job.html",
        {
            **found,
            "whys": {why.task: _in_words(why) for why in whys if isinstance(why, WhyView)},
            "meaning": MEANING,
            "explain_skip": explain,
            "command": None
            if view.crawl is None
            else crawl_command(view.crawl.rules, found["spec"], acceptance=view.acceptance),
        },
    )


def _in_words(why: WhyView) -> str:
    """The pace of a site in its own words; what else there is as it is summed up."""
    refusals = [worker.refusal for worker in why.workers]
    if refusals and all(refusal and refusal.code == RefusalCode.HOST_PACED for refusal in refusals):
        return next(refusal.message for refusal in refusals if refusal).partition(";")[0]
    return why.message


def crawl_command(
    rules: CrawlRules, spec: Mapping[str, Any], *, acceptance: AcceptedBy | None, on_drop: OnDrop | None = None
) -> str:
    """The command that begins such a crawl; what its requests carry may be secret, and isn't in it."""
    options = [
        *(("-e", f"{name}={selector}") for name, selector in spec.get("extract", {}).items()),
        *((("--each", spec["each"]),) if spec.get("each") else ()),
        *(("--require", name) for name in spec.get("require", ())),
        *((("--scope", rules.scope),) if rules.scope != "host" else ()),
        *(("--include", glob) for glob in rules.include),
        *(("--exclude", glob) for glob in rules.exclude),
        *(("--extract-from", glob) for glob in spec.get("extract_from", ())),
        *((("--follow-nofollow",),) if rules.follow_nofollow else ()),
        *(("--disable-guard", guard) for guard in rules.disabled_guards),
        *((("--depth", str(rules.depth)),) if rules.depth is not None else ()),
        *(
            (("--max-pages", str(rules.max_pages)),)
            if rules.max_pages != CrawlRules(start=rules.start).max_pages
            else ()
        ),
        *((("--on-drop", on_drop),) if on_drop == "pause" else ()),
        *((("--acceptance", acceptance),) if acceptance == "spot-check" else ()),
        *((("--header", "@FILE"),) if REQUEST in spec else ()),
    ]
    return shlex.join(["swarm", "crawl", *rules.start, *(part for option in options for part in option)])
