"""Simulated websites that record the time of each request."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Final

import attrs

from harness.simulation.time import Timeline
from swarm.apps.crawler.web.transfer import CONNECT_TIMEOUT_S
from swarm.content.manifest import Look

__all__ = ["BANNED", "Response", "SimulatedSite", "Sites"]

#: Stands for a failure reason if a site returns HTTP 403 to a worker for every page.
BANNED: Final = "banned"


@attrs.frozen(kw_only=True)
class Response:
    """A simulated response: its latency, and the failure reason or None on success."""

    after_s: float
    reason: str | None = None
    retry_after_s: float | None = None
    look: Look | None = None


@attrs.define(kw_only=True)
class SimulatedSite:
    """A simulated host.

    Args:
        latency_s: the mean response time.
        hangs_s: the time until a request fails while the site is broken. Defaults to the normal latency.
        crawl_delay_s: the ``Crawl-delay`` in its robots.txt, if any.
    """

    name: str
    latency_s: float
    crawl_delay_s: float | None = None
    hangs_s: float | None = None
    slow_until: float = 0.0
    broken_until: float = 0.0
    bans_until: float = 0.0
    #: The failure reason for each worker that cannot reach the site, by name.
    unreachable_from: dict[str, str] = attrs.field(factory=dict)
    #: Returns the page or the failure reason that a worker gets for a URL, given its name.
    serve: Callable[[str, str], Look | str] | None = None
    request_times: list[float] = attrs.field(factory=list)


class Sites:
    """The sites in a simulation."""

    def __init__(self, timeline: Timeline, rng: random.Random, sites: list[SimulatedSite]) -> None:
        self._timeline: Final = timeline
        self._rng: Final = rng
        self.all: Final = {site.name: site for site in sites}

    def request(self, host: str, worker: str = "", url: str = "") -> Response:
        """Simulate one request."""
        site, rng, now = self.all[host], self._rng, self._timeline.now
        if reason := site.unreachable_from.get(worker):
            return Response(after_s=CONNECT_TIMEOUT_S if reason == "timeout" else 0.001, reason=reason)
        site.request_times.append(now)
        after_s = rng.expovariate(1 / site.latency_s) + 0.001
        if site.serve is not None:
            page = site.serve(worker, url)
            return (
                Response(after_s=after_s, reason=page)
                if isinstance(page, str)
                else Response(after_s=after_s, look=page)
            )
        if now < site.bans_until:
            return Response(after_s=after_s, reason="blocked", retry_after_s=rng.choice((None, 5.0, 60.0)))
        if now < site.broken_until:
            fails_after_s = after_s if site.hangs_s is None else site.hangs_s
            return Response(after_s=fails_after_s, reason=rng.choice(("http_5xx", "connect", "timeout")))
        return Response(after_s=after_s * (20 if now < site.slow_until else 1))

    def disrupt(self) -> None:
        """Make a random site slow down, fail or block requests for a while."""
        site, rng = self._rng.choice(list(self.all.values())), self._rng
        until = self._timeline.now + rng.uniform(1, 60)
        match rng.randrange(3):
            case 0:
                site.slow_until = until
            case 1:
                site.broken_until = until
            case _:
                site.bans_until = until

    def heal(self) -> None:
        """Restore all sites to normal."""
        for site in self.all.values():
            site.slow_until = site.broken_until = site.bans_until = 0.0
