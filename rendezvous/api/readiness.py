"""The readiness check, which performs a real write because a full disk can still be read.

The result is cached for a few seconds and concurrent requests share one write, so this public endpoint cannot overload
the disk.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from rendezvous.api.cache import AsyncCache
from rendezvous.api.http.envelope import or_refusal
from rendezvous.errors import refusal_of
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.models.ops import Probe
from swarm.errors import LedgerUnavailable
from swarm.model import Refusal

#: Cache lifetime of the result. Supervisors typically probe every five to ten seconds.
CACHE_TTL_S: Final = 5.0
#: A commit takes milliseconds, and supervisors time out after a few seconds.
PROBE_TIMEOUT_S: Final = 3.0


class Readiness:
    """A cached check that the ledger is writable.

    Args:
        ledger: the ledger to check.
        clock: returns monotonic time.
    """

    def __init__(self, ledger: Ledger, *, clock: Callable[[], float]) -> None:
        self._ledger = ledger
        self._cache: AsyncCache[Refusal | None] = AsyncCache(ttl_s=CACHE_TTL_S, clock=clock)

    async def check(self) -> Refusal | None:
        """Return an error if the ledger is not writable, otherwise None."""
        return await self._cache.get(None, self._probe)

    async def outage(self) -> str | None:
        """Describe the current ledger outage, if any. Probe only if an operation failed recently."""
        if self._ledger.last_error is not None and await self.check() is None:
            self._ledger.last_error = None
        return self._ledger.last_error

    async def _probe(self) -> Refusal | None:
        try:
            async with asyncio.timeout(PROBE_TIMEOUT_S):
                return await or_refusal(self._ledger.call(Probe()))
        except TimeoutError:
            return refusal_of(LedgerUnavailable("the ledger", f"a test write timed out after {PROBE_TIMEOUT_S:g} s"))
