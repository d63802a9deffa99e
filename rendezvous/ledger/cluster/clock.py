"""The monotonic clock for leases and history, kept in step across the roots of a ledger."""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable
from typing import Final

from swarm.system.platform.processes import boottime


class LedgerClock:
    """Ledger time: Unix seconds, initialised from the wall clock and advanced by a monotonic clock.

    A change of the wall clock takes effect only through ``step``, once the ``Timekeeper`` has moved the leases with it.
    Roots that share a database start from the database's clock and ``follow`` each other, so that none sees another's
    new leases as already expired.

    Args:
        not_before: the latest timestamp in the ledger, so that history never goes backwards.
        wall: the current Unix time. Defaults to the system clock.
        steady_s: the monotonic clock. Defaults to the time since boot.
    """

    def __init__(
        self, *, not_before: float = 0.0, wall: float | None = None, steady_s: Callable[[], float] | None = None
    ) -> None:
        # Boot time advances during suspend, so the ledger detects the gap as a stall and extends the leases.
        self._monotonic: Final = steady_s or boottime
        self._offset_s = max(time.time() if wall is None else wall, not_before) - self._monotonic()
        self._steady_offset_s: Final = self._offset_s
        self._lock: Final = threading.Lock()

    def __call__(self) -> float:
        return self._offset_s + self._monotonic()

    def steady(self) -> float:
        """Return a time that never jumps, for durations that are kept in memory."""
        return self._steady_offset_s + self._monotonic()

    def step(self, by_s: float) -> None:
        """Move the clock in either direction."""
        with self._lock:
            self._offset_s += by_s

    def follow(self, at: float, *, within_s: float = math.inf) -> None:
        """Advance the clock to ``at``, another root's timestamp, if it is ahead by at most ``within_s``."""
        with self._lock:
            offset_s = at - self._monotonic()
            if 0 < offset_s - self._offset_s <= within_s:
                self._offset_s = offset_s
