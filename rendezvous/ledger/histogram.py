"""A minimal histogram for Prometheus metrics.

An observation costs about a quarter of the CPU time of ``prometheus_client.Histogram``, and the ledger can use this
class without importing that library at startup.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from typing import Final

#: Buckets for commits and the polls that wait for them, ranging from a cached disk write to a lock wait.
COMMIT_BOUNDS_S: Final = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)


class Histogram:
    """A histogram with a single writer. Other threads may read it, and lag by at most one observation.

    Args:
        bounds: the inclusive upper bound of each bucket, ascending. A ``+Inf`` bucket is added.
    """

    def __init__(self, bounds: Sequence[float]) -> None:
        self._bounds: Final = tuple(bounds)
        self._counts: Final = [0] * (len(self._bounds) + 1)
        self.total = 0.0

    def observe(self, value: float) -> None:
        """Record a value."""
        self._counts[bisect_left(self._bounds, value)] += 1
        self.total += value

    def buckets(self) -> list[tuple[str, float]]:
        """Return each bucket's ``le`` label and cumulative count."""
        buckets, cumulative = [], 0
        for bound, count in zip((*map(str, self._bounds), "+Inf"), tuple(self._counts), strict=True):
            cumulative += count
            buckets.append((bound, float(cumulative)))
        return buckets
