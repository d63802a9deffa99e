"""Per-host rate limits derived from robots.txt.

A ``Crawl-delay`` can lower a host's rate limit but never raise it. If robots.txt is temporarily unavailable, the host
is put on hold until the next attempt; otherwise its tasks would be granted and released in a loop. Holds are stored in
the ledger, so they apply to every root, survive restarts and are reported by ``why``. DNS, connection and TLS errors
cause no hold: each task fails individually.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import attrs
import structlog
from cachetools import LRUCache

from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.models.ops import HoldHost, SetHostPace
from swarm.model import Reason, Refusal, RefusalCode
from swarm.wire import RobotsAnswer

log = structlog.get_logger()

#: Errors that make the whole site unreachable, not only its robots.txt.
_UNREACHABLE: Final = frozenset({Reason.DNS, Reason.CONNECT, Reason.TLS, Reason.ADDRESS_REFUSED})
#: Number of hosts cached. A miss costs one ledger operation.
MAX_CACHED_HOSTS: Final = 20_000


class CrawlDelays:
    """Crawl delays and holds from robots.txt, each written to the ledger once.

    Args:
        ledger: enforces the per-host rate limits.
        rate_per_s: the default per-host rate limit, or 0 for none.
        clock: returns monotonic time.
    """

    def __init__(self, ledger: Ledger, *, rate_per_s: float, clock: Callable[[], float]) -> None:
        self._ledger = ledger
        self._rate_per_s = rate_per_s
        self._clock = clock
        self._delays: LRUCache[str, float] = LRUCache(MAX_CACHED_HOSTS)
        self._held_until: LRUCache[str, float] = LRUCache(MAX_CACHED_HOSTS)

    async def apply(self, host: str, answer: RobotsAnswer | Refusal) -> RobotsAnswer | Refusal:
        """Apply the result of a robots.txt lookup to a host.

        Returns:
            The same result. A rejection has ``held`` in its details if the host is now on hold. The worker then knows
            that it will get no more tasks for this host, and need not back off from other hosts.
        """
        if isinstance(answer, Refusal):
            return await self._hold(host, answer)
        if answer.crawl_delay_s is not None and answer.crawl_delay_s > 0:
            await self._apply_delay(host, answer.crawl_delay_s)
        return answer

    def clear_cache(self) -> None:
        """Write each delay and hold again, because the ledger may have lost it."""
        self._delays.clear()
        self._held_until.clear()

    async def _hold(self, host: str, refusal: Refusal) -> Refusal:
        details = refusal.details or {}
        if refusal.code is not RefusalCode.ROBOTS_UNAVAILABLE or details.get("reason") in _UNREACHABLE:
            return refusal
        held = attrs.evolve(refusal, details={**details, "held": True})
        for_s = refusal.retry_after_s or 0.0
        if self._held_until.get(host, 0.0) >= self._clock() + for_s - 1.0:
            return held
        self._held_until[host] = self._clock() + for_s
        await self._ledger.call(HoldHost(host=host, for_s=for_s, why=refusal.message))
        log.info("host_held", host=host, for_s=round(for_s, 1), reason=details.get("reason"))
        return held

    async def _apply_delay(self, host: str, delay_s: float) -> None:
        if self._delays.get(host, 0.0) >= delay_s:
            return
        rate_per_s = 1.0 / delay_s
        if self._rate_per_s > 0:
            rate_per_s = min(rate_per_s, self._rate_per_s)
        self._delays[host] = delay_s
        await self._ledger.call(SetHostPace(host=host, rate_per_s=rate_per_s, burst=1.0, one_at_a_time=True))
        log.info("host_slowed", host=host, crawl_delay_s=delay_s)
