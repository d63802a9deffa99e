"""One task's use of the owner's limits on traffic."""

from __future__ import annotations

from collections.abc import Callable

import attrs

from swarm.apps.crawler.web.gate import Gate
from swarm.worker.traffic import Traffic


@attrs.define(eq=False)
class Meter(Gate):
    """A gate that applies only the traffic limits. Its methods raise ``TaskDeclined`` at the monthly cap."""

    is_metered = True

    traffic: Traffic
    _prepaid_bytes: float = attrs.field(default=0.0, init=False)
    _received_bytes: int = attrs.field(default=0, init=False)

    async def enter(self, host: str, *, has_crawl_delay: bool) -> Callable[[], None]:
        """Implement ``Gate.enter``."""
        del host, has_crawl_delay
        prepaid_bytes = await self.traffic.begin()
        self._prepaid_bytes += prepaid_bytes
        return self._end

    async def receive(self, size_bytes: int) -> None:
        """Implement ``Gate.receive``."""
        prepaid_bytes, self._prepaid_bytes = self._prepaid_bytes, max(0.0, self._prepaid_bytes - size_bytes)
        self._received_bytes += size_bytes
        await self.traffic.receive(size_bytes, prepaid_bytes=prepaid_bytes)

    def _end(self) -> None:
        self.traffic.end(received_bytes=self._received_bytes, unused_bytes=self._prepaid_bytes)
        self._prepaid_bytes, self._received_bytes = 0.0, 0
