"""A per-host concurrency limit that follows the site's response time."""

from __future__ import annotations

import statistics
from typing import Final

#: A site has slowed down if its median response time exceeds the baseline by this factor, plus a margin for jitter.
SLOWDOWN_FACTOR: Final = 2.0
SLOWDOWN_MARGIN_S: Final = 0.25
#: The baseline moves this far towards a higher median, so that a site whose later pages are slower at any concurrency
#: regains its limit.
BASELINE_DRIFT: Final = 0.05
#: The fewest responses in a round, so that one slow page does not decide it.
MIN_ROUND: Final = 4


class HostLimit:
    """A limit that is halved after a round of slow responses, and grows by one after any other round."""

    def __init__(self, maximum: int) -> None:
        self.value = self._maximum = maximum
        self._baseline_s: float | None = None
        self._round: list[tuple[float, float]] = []
        self._lowered_at = float("-inf")

    def record(self, *, sent_at: float, now: float, own_delay_s: float) -> None:
        """Record a finished request, of which up to ``own_delay_s`` was spent waiting for this machine's CPU."""
        if sent_at < self._lowered_at:
            return  # it says nothing about the new limit
        self._round.append((now - sent_at, now - sent_at - own_delay_s))
        if len(self._round) < max(self.value, MIN_ROUND):
            return
        at_most_s, at_least_s = map(statistics.median_low, zip(*self._round, strict=True))
        self._round.clear()
        baseline_s = at_most_s if self._baseline_s is None else min(self._baseline_s, at_most_s)
        if at_least_s > SLOWDOWN_FACTOR * baseline_s + SLOWDOWN_MARGIN_S:
            self.value, self._lowered_at = max(1, self.value // 2), now
        else:
            self.value = min(self._maximum, self.value + 1)
        self._baseline_s = baseline_s + BASELINE_DRIFT * max(0.0, at_least_s - baseline_s)
