"""The clock that leases and history go by: steady, and the same for all roots of a ledger."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

__all__ = ["LedgerClock"]


class LedgerClock:
    """Ledger time: Unix seconds that begin at the wall clock and then follow a steady one.

    A wall clock that is set while the root runs moves no lease. It never begins before ``not_before``: what the history
    already holds isn't followed by earlier times. Roots that share a database begin at its clock, not at their own, and
    ``follow`` each other: the clock of one that was started after the database's was set back would else lie behind,
    and what it grants would be over at the others before it began.

    Args:
        not_before: the latest moment that the ledger holds, Unix seconds.
        wall: Unix seconds now; None: what the machine says.
        steady_s: what is followed from then on; the time since boot, unless a test owns time.
    """

    def __init__(
        self, *, not_before: float = 0.0, wall: float | None = None, steady_s: Callable[[], float] | None = None
    ) -> None:
        self._steady_s: Final = steady_s or _since_boot
        self._ahead_s = max(time.time() if wall is None else wall, not_before) - self._steady_s()

    def __call__(self) -> float:
        """Now."""
        return self._ahead_s + self._steady_s()

    def follow(self, at: float) -> None:
        """Be no earlier than this, which another root wrote, Unix seconds. For any thread."""
        ahead_s = at - self._steady_s()
        self._ahead_s = max(self._ahead_s, ahead_s)


def _since_boot() -> float:
    # Boot time goes on while the machine sleeps; the stall that it then sees re-arms the leases.
    return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))
