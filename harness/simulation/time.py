"""A discrete-event clock."""

from __future__ import annotations

import heapq
from collections.abc import Callable
from typing import Final

__all__ = ["Timeline"]


class Timeline:
    """A queue of callbacks in virtual time, which starts at 0. Simultaneous callbacks run in FIFO order."""

    def __init__(self) -> None:
        self.now = 0.0
        self._queue: Final[list[tuple[float, int, Callable[[], None]]]] = []
        self._count = 0

    def at(self, moment: float, callback: Callable[[], None]) -> None:
        """Schedule a callback. A time in the past is treated as now."""
        self._count += 1
        heapq.heappush(self._queue, (max(moment, self.now), self._count, callback))

    def after(self, seconds: float, callback: Callable[[], None]) -> None:
        self.at(self.now + seconds, callback)

    def run_until(self, moment: float, *, unless: Callable[[], bool] = lambda: False) -> None:
        """Run the callbacks that are due up to ``moment``, stopping early if ``unless`` returns true."""
        while self._queue and self._queue[0][0] <= moment and not unless():
            self.now, _, callback = heapq.heappop(self._queue)
            callback()
        if not unless():
            self.now = max(self.now, moment)
