"""What a site's robots.txt means for the pace of its host.

A crawl-delay slows the host's bucket, never quickens it. A site whose robots.txt can't be read now is held until it is
asked again: else its tasks would be granted and given back in circles. The ledger keeps the hold: it binds every root,
a restarted one too, and ``why`` names it on each task of the site. A fault that lies in the address itself (no such
name, nobody listens, a bad certificate) holds nothing: each task of it fails by itself.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import attrs
import structlog

from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.models.ops import HoldHost, SetHostPace
from swarm.model import Reason, Refusal, RefusalCode
from swarm.wire import RobotsAnswer

log = structlog.get_logger()

#: The site's pages are out of reach as well.
_OUT_OF_REACH: Final = frozenset({Reason.DNS, Reason.CONNECT, Reason.TLS, Reason.ADDRESS_REFUSED})
#: Hosts whose pace was set; forgetting one costs a ledger operation.
MAX_REMEMBERED: Final = 20_000


class HostPaces:
    """Tells the ledger what robots.txt says of a host's pace, once.

    Args:
        ledger: where hosts are paced.
        rate_per_s: the pace of a host that nothing is known of; 0 is no limit.
        clock: monotonic seconds.
    """

    def __init__(self, ledger: Ledger, *, rate_per_s: float, clock: Callable[[], float]) -> None:
        self._ledger = ledger
        self._rate_per_s = rate_per_s
        self._clock = clock
        self._delays: dict[str, float] = {}
        self._held: dict[str, float] = {}

    async def heed(self, host: str, answer: RobotsAnswer | Refusal) -> RobotsAnswer | Refusal:
        """Slow a host down, or hold it, as its robots.txt asks.

        Returns:
            The answer; a refusal says in its details whether the host is ``held``: then the worker that gives its task
            back isn't granted another of the site, and needn't wait with those of other sites.
        """
        if isinstance(answer, Refusal):
            return await self._hold(host, answer)
        if answer.crawl_delay_s is not None and answer.crawl_delay_s > 0:
            await self._slow(host, answer.crawl_delay_s)
        return answer

    async def _hold(self, host: str, refusal: Refusal) -> Refusal:
        details = refusal.details or {}
        if refusal.code is not RefusalCode.ROBOTS_UNAVAILABLE or details.get("reason") in _OUT_OF_REACH:
            return refusal
        held = attrs.evolve(refusal, details={**details, "held": True})
        for_s = refusal.retry_after_s or 0.0
        if self._held.get(host, 0.0) >= self._clock() + for_s - 1.0:
            return held
        if len(self._held) >= MAX_REMEMBERED:
            self._held.clear()
        self._held[host] = self._clock() + for_s
        await self._ledger.call(HoldHost(host=host, for_s=for_s, why=refusal.message))
        log.info("host_held", host=host, for_s=round(for_s, 1), reason=details.get("reason"))
        return held

    async def _slow(self, host: str, delay_s: float) -> None:
        if self._delays.get(host, 0.0) >= delay_s:
            return
        rate_per_s = 1.0 / delay_s
        if self._rate_per_s > 0:
            rate_per_s = min(rate_per_s, self._rate_per_s)
        if len(self._delays) >= MAX_REMEMBERED:
            self._delays.clear()
        self._delays[host] = delay_s
        await self._ledger.call(SetHostPace(host=host, rate_per_s=rate_per_s, burst=1.0, one_at_a_time=True))
        log.info("host_slowed", host=host, crawl_delay_s=delay_s)
