"""Site pages, which show each host's rate limit and status."""

from __future__ import annotations

from typing import Any, Final

import attrs

from rendezvous.api.operator.rules import host_named
from rendezvous.api.operator.workers import id_of
from rendezvous.api.resources import ApiServer
from rendezvous.dashboard.page import Page, PageRequest
from rendezvous.ledger.policy.pauses import Scope
from rendezvous.ledger.policy.rate_limit import Bucket, check_host, effective_rate
from rendezvous.ledger.reader import LedgerReader
from rendezvous.ledger.readers.hosts import HostStatus
from swarm.model import Refusal, RefusalCode
from swarm.wire import RobotsAnswer

MAX_ACTIVE_SITES: Final = 50
PAGE_SIZE: Final = 100
#: Shorter waits are normal rate limiting and are not reported.
MIN_REPORTED_DELAY_S: Final = 5.0


@attrs.frozen
class SiteDelay:
    """The reason why a site's tasks are waiting, as a badge label and a message."""

    label: str
    message: str


def find_delay(site: HostStatus, *, now: float) -> SiteDelay | None:
    """Return the reason why a site's next task is waiting, or None if only normal rate limiting applies."""
    refusal = check_host(site.host, site.bucket, now=now)
    if refusal is None or (
        refusal.code is RefusalCode.HOST_PACED and (refusal.retry_after_s or 0.0) < MIN_REPORTED_DELAY_S
    ):
        return None
    if refusal.code is RefusalCode.HOST_BUSY:
        return None  # a crawl delay, which is shown as the rate limit
    if refusal.code is RefusalCode.PAUSED:
        return SiteDelay("paused", "by an operator")
    return SiteDelay("waiting" if refusal.code is RefusalCode.HOST_HELD else "slow", refusal.message)


def list_active_sites(reader: LedgerReader, limit: int, *, now: float) -> list[tuple[HostStatus, SiteDelay | None]]:
    """List sites that have tasks: delayed sites first, then the busiest."""
    rows = [(site, find_delay(site, now=now)) for site in reader.active_sites(limit)]
    return sorted(rows, key=lambda row: (row[1] is None, -row[0].active, -row[0].ready, row[0].host))[:limit]


def format_rate_limit(bucket: Bucket, *, now: float) -> str:
    if bucket.unlimited:
        return "none"
    if bucket.unfinished is not None:
        return f"one request at a time, {1 / bucket.rate_per_s:g} s apart (from robots.txt)"
    rate = effective_rate(bucket, now=now)
    return f"{rate:.3g} per second" if rate >= 1 else f"one every {1 / rate:.3g} s"


async def sites(server: ApiServer, request: PageRequest) -> Page:
    """List the sites that have tasks, or all sites by name."""
    now, after = server.wall(), request.query("after")
    show_all = "all" in request.http.query

    def load(reader: LedgerReader) -> list[tuple[HostStatus, SiteDelay | None]]:
        if not show_all:
            return list_active_sites(reader, MAX_ACTIVE_SITES, now=now)
        return [(site, find_delay(site, now=now)) for site in reader.known_sites(after=after, limit=PAGE_SIZE)]

    rows = await server.ledger.read(load)
    return Page(
        "sites.html",
        {
            "sites": [(site, delay, format_rate_limit(site.bucket, now=now)) for site, delay in rows],
            "all": show_all,
            "next": rows[-1][0].host if show_all and len(rows) == PAGE_SIZE else None,
        },
    )


async def site(server: ApiServer, request: PageRequest) -> Page | Refusal:
    """Show a site's rate limit, failures, quarantines and robots.txt rules."""
    host, now = host_named(request.path("host")), server.wall()

    def load(reader: LedgerReader) -> dict[str, Any] | None:
        stats = reader.site(host)
        if stats is None:
            return None
        quarantines = reader.quarantines(now=now, of=(None, host), limit=PAGE_SIZE)
        return {
            "site": stats,
            "delay": find_delay(stats, now=now),
            "pause": next((rule for rule in reader.pauses() if rule.scope is Scope.HOST and rule.name == host), None),
            "quarantines": [(quarantine, id_of(quarantine.worker)) for quarantine in quarantines],
            "failed": reader.dead_letters_of(host),
        }

    context = await server.ledger.read(load)
    if context is None:
        return Refusal(RefusalCode.NOT_FOUND, f"no tasks have been submitted for {host}")
    robots = _list_cached_robots(server, host) if "crawler" in server.apps.names else []
    return Page(
        "site.html", {**context, "rate_limit": format_rate_limit(context["site"].bucket, now=now), "robots": robots}
    )


def _list_cached_robots(server: ApiServer, host: str) -> list[tuple[str, RobotsAnswer]]:
    from rendezvous.apps.crawler.services import CrawlerServices

    cache = server.apps.get(CrawlerServices).sites.robots
    return [
        (origin, cached) for origin in (f"https://{host}", f"http://{host}") if (cached := cache.get_cached(origin))
    ]
