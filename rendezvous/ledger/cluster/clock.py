"""The monotonic clock for leases and history, kept in step across the roots of a ledger."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

from swarm.process.platform import boottime

__all__ = ["LedgerClock"]


class LedgerClock:
    """Ledger time: Unix seconds, initialised from the wall clock and advanced by a monotonic clock.

    Changing the wall clock while the root runs does not affect leases. Roots that share a database start from the
    database's clock and ``follow`` each other. Otherwise, a root started after that clock was set back would lag
    behind, and the others would see its new leases as already expired.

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

    def __call__(self) -> float:
        return self._offset_s + self._monotonic()

    def follow(self, at: float) -> None:
        """Advance the clock to at least ``at``, a timestamp written by another root. May be called from any thread."""
        offset_s = at - self._monotonic()
        self._offset_s = max(self._offset_s, offset_s)
