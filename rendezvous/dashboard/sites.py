"""Sites: how fast each may be asked, and what holds it."""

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
#: A wait for the next turn that is shorter than this is the pace of the site, and no news, seconds.
A_TURN_S: Final = 5.0


@attrs.frozen
class Held:
    """Why nothing is asked of a site now: a word, and a sentence."""

    word: str
    says: str


def what_holds(site: Site, *, now: float) -> Held | None:
    """What keeps the next task of a site waiting; None where nothing does but its pace."""
    refusal = check_host(site.host, site.bucket, now=now)
    if refusal is None or (refusal.code is RefusalCode.HOST_PACED and (refusal.retry_after_s or 0.0) < A_TURN_S):
        return None
    if refusal.code is RefusalCode.HOST_BUSY:
        return None  # it asks for a delay: said with its pace
    if refusal.code is RefusalCode.PAUSED:
        return Held("paused", "by an operator")
    return Held("waits" if refusal.code is RefusalCode.HOST_HELD else "slow", refusal.message)


def at_work(reader: LedgerReader, limit: int, *, now: float) -> list[tuple[Site, Held | None]]:
    """Sites that have tasks: those that something holds, then those that most is asked of."""
    found = [(site, what_holds(site, now=now)) for site in reader.sites_at_work(limit)]
    return sorted(found, key=lambda one: (one[1] is None, -one[0].active, -one[0].ready, one[0].host))[:limit]


def pace_told(bucket: Bucket, *, now: float) -> str:
    """How fast a site is asked, in words."""
    if bucket.unlimited:
        return "none"
    if bucket.unfinished is not None:
        return f"one request at a time, {1 / bucket.rate_per_s:g} s apart, as its robots.txt asks"
    rate = pace(bucket, now=now)
    return f"{rate:.3g} a second" if rate >= 1 else f"one every {1 / rate:.3g} s"


async def sites(door: Door, request: PageRequest) -> Page:
    """The sites that have work; or all, by name."""
    now, after = door.wall(), request.query("after")
    shows_all = "all" in request.http.query

    def look(reader: LedgerReader) -> list[tuple[Site, Held | None]]:
        if not shows_all:
            return at_work(reader, AT_WORK_SHOWN, now=now)
        return [(site, what_holds(site, now=now)) for site in reader.known_sites(after=after, limit=A_PAGE)]

    found = await door.ledger.read(look)
    return Page(
        "sites.html",
        {
            "sites": [(site, held, pace_told(site.bucket, now=now)) for site, held in found],
            "all": shows_all,
            "next": found[-1][0].host if shows_all and len(found) == A_PAGE else None,
        },
    )


async def site(door: Door, request: PageRequest) -> Page | Refusal:
    """One site."""
    host, now = host_named(request.path("host")), door.wall()

    def look(reader: LedgerReader) -> dict[str, Any] | None:
        found = reader.site(host)
        if found is None:
            return None
        return {
            "site": found,
            "held": what_holds(found, now=now),
            "pause": next((one for one in reader.pauses() if one.scope is Scope.HOST and one.name == host), None),
            "quarantines": [
                (one, id_of(one.worker)) for one in reader.quarantines(now=now, of=(None, host), limit=A_PAGE)
            ],
            "failed": reader.dead_letters_of(host),
        }

    found = await door.ledger.read(look)
    if found is None:
        return Refusal(RefusalCode.NOT_FOUND, f"nothing was ever asked of {host}")
    robots = [
        (origin, answer)
        for scheme in ("https", "http")
        if (answer := door.robots.at_hand(origin := f"{scheme}://{host}"))
    ]
    return Page("site.html", {**found, "pace": pace_told(found["site"].bucket, now=now), "robots": robots})


SITES: Final[tuple[PageRoute, ...]] = (
    PageRoute(path="/sites", handler=sites, live=True, tab="Sites"),
    PageRoute(path="/sites/{host}", handler=site, live=True),
)
