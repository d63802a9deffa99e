"""Site pages, which show each host's rate limit and status."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

import attrs

from rendezvous.api.operator.rules import host_named
from rendezvous.api.operator.workers import id_of
from rendezvous.api.resources import Door
from rendezvous.dashboard.page import Page, PageRequest, PageRoute
from rendezvous.ledger.readers.hosts import Site
from rendezvous.policy.pauses import Scope
from rendezvous.policy.rate_limit import Bucket, check_host, pace
from swarm.model import Refusal, RefusalCode

if TYPE_CHECKING:
    from rendezvous.ledger.reader import LedgerReader

AT_WORK_SHOWN: Final = 50
A_PAGE: Final = 100
#: Shorter waits are normal rate limiting and are not reported.
A_TURN_S: Final = 5.0


@attrs.frozen
class Held:
    """The reason why a site's tasks are waiting, as a badge label and a message."""

    word: str
    says: str


def what_holds(site: Site, *, now: float) -> Held | None:
    """Return the reason why a site's next task is waiting, or None if only normal rate limiting applies."""
    refusal = check_host(site.host, site.bucket, now=now)
    if refusal is None or (refusal.code is RefusalCode.HOST_PACED and (refusal.retry_after_s or 0.0) < A_TURN_S):
        return None
    if refusal.code is RefusalCode.HOST_BUSY:
        return None  # a crawl delay, which is shown as the rate limit
    if refusal.code is RefusalCode.PAUSED:
        return Held("paused", "by an operator")
    return Held("waiting" if refusal.code is RefusalCode.HOST_HELD else "slow", refusal.message)


def at_work(reader: LedgerReader, limit: int, *, now: float) -> list[tuple[Site, Held | None]]:
    """List sites that have tasks: delayed sites first, then the busiest."""
    rows = [(site, what_holds(site, now=now)) for site in reader.sites_at_work(limit)]
    return sorted(rows, key=lambda row: (row[1] is None, -row[0].active, -row[0].ready, row[0].host))[:limit]


def pace_told(bucket: Bucket, *, now: float) -> str:
    if bucket.unlimited:
        return "none"
    if bucket.unfinished is not None:
        return f"one request at a time, {1 / bucket.rate_per_s:g} s apart (from robots.txt)"
    rate = pace(bucket, now=now)
    return f"{rate:.3g} per second" if rate >= 1 else f"one every {1 / rate:.3g} s"


async def sites(door: Door, request: PageRequest) -> Page:
    """List the sites that have tasks, or all sites by name."""
    now, after = door.wall(), request.query("after")
    show_all = "all" in request.http.query

    def load(reader: LedgerReader) -> list[tuple[Site, Held | None]]:
        if not show_all:
            return at_work(reader, AT_WORK_SHOWN, now=now)
        return [(site, what_holds(site, now=now)) for site in reader.known_sites(after=after, limit=A_PAGE)]

    rows = await door.ledger.read(load)
    return Page(
        "sites.html",
        {
            "sites": [(site, delay, pace_told(site.bucket, now=now)) for site, delay in rows],
            "all": show_all,
            "next": rows[-1][0].host if show_all and len(rows) == A_PAGE else None,
        },
    )


async def site(door: Door, request: PageRequest) -> Page | Refusal:
    """Show a site's rate limit, failures, quarantines and robots.txt rules."""
    host, now = host_named(request.path("host")), door.wall()

    def load(reader: LedgerReader) -> dict[str, Any] | None:
        stats = reader.site(host)
        if stats is None:
            return None
        quarantines = reader.quarantines(now=now, of=(None, host), limit=A_PAGE)
        return {
            "site": stats,
            "delay": what_holds(stats, now=now),
            "pause": next((rule for rule in reader.pauses() if rule.scope is Scope.HOST and rule.name == host), None),
            "quarantines": [(quarantine, id_of(quarantine.worker)) for quarantine in quarantines],
            "failed": reader.dead_letters_of(host),
        }

    context = await door.ledger.read(load)
    if context is None:
        return Refusal(RefusalCode.NOT_FOUND, f"no tasks have been submitted for {host}")
    robots = [
        (origin, cached)
        for scheme in ("https", "http")
        if (cached := door.robots.at_hand(origin := f"{scheme}://{host}"))
    ]
    return Page("site.html", {**context, "rate_limit": pace_told(context["site"].bucket, now=now), "robots": robots})


SITES: Final[tuple[PageRoute, ...]] = (
    PageRoute(path="/sites", handler=sites, live=True, tab="Sites"),
    PageRoute(path="/sites/{host}", handler=site, live=True),
)
