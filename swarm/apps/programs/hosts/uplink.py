"""The order in which hosts get Python, the worker and wheels.

Hosts that shared a slow uplink equally would all become ready last. So each waits for those that precede it in
``--on``, unless the rates show that the uplink is not what limits them.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import time
from collections.abc import AsyncIterator, Sequence
from typing import Final

#: At this rate, Python and the worker arrive within seconds, so nobody waits.
_FAST_BYTES_PER_S: Final = 10_000_000
#: A host that is this many times slower than another is limited by its own connection.
_SLOWER_FACTOR: Final = 3
#: A host loses its turn if one piece takes this long, or if it pauses for this long between two pieces.
_STALLED_S: Final = 10.0
_PAUSE_S: Final = 1.0
_CHECK_INTERVAL_S: Final = 0.1


class Upload:
    """The transfers to one host. ``earlier`` has those of the hosts that precede it."""

    def __init__(self, earlier: Sequence[Upload] = ()) -> None:
        self._earlier: Final = earlier
        self._lock: Final = asyncio.Lock()
        self._sent_bytes = 0
        self._took_s = 0.0
        self._active_until = -math.inf

    @property
    def bytes_per_s(self) -> float:
        """The average rate. It is infinite at first, so that the first piece is sent at once and measures it."""
        return self._sent_bytes / self._took_s if self._took_s else math.inf

    @contextlib.asynccontextmanager
    async def take_turn(self, size_bytes: int) -> AsyncIterator[None]:
        """Wait until a piece may be sent, and measure the time that it takes."""
        async with self._lock:
            while self.must_wait(now=time.monotonic()):  # noqa: ASYNC110 -- turns also end with time
                await asyncio.sleep(_CHECK_INTERVAL_S)
            started_at = time.monotonic()
            self._active_until = started_at + _STALLED_S
            yield
            self.record(size_bytes, started_at, now=time.monotonic())

    def record(self, size_bytes: int, started_at: float, *, now: float) -> None:
        self._sent_bytes += size_bytes
        self._took_s += now - started_at
        self._active_until = now + _PAUSE_S

    def must_wait(self, *, now: float) -> bool:
        rates = (other.bytes_per_s for other in self._earlier if now < other._active_until)
        return any(self.bytes_per_s / _SLOWER_FACTOR < rate < _FAST_BYTES_PER_S for rate in rates)
