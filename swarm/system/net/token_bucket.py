"""The token bucket behind the rate limits for sites, API clients and peers."""

from __future__ import annotations

import math
from collections.abc import Hashable

from cachetools import LRUCache


def refill(tokens: float, *, elapsed_s: float, rate_per_s: float, burst: float) -> float:
    """Return the tokens in a bucket after ``elapsed_s``. A clock that steps back removes none."""
    return min(burst, tokens + max(0.0, elapsed_s) * rate_per_s)


class TokenBuckets:
    """In-memory token buckets by key. The least recently used one is evicted, and starts full if it returns."""

    def __init__(self, max_keys: int) -> None:
        self._buckets: LRUCache[Hashable, tuple[float, float]] = LRUCache(max_keys)

    def __len__(self) -> int:
        return len(self._buckets)

    def take(self, key: Hashable, *, rate_per_s: float, burst: float, now: float, reserve: bool = False) -> float:
        """Take a token and return 0, or return the seconds until one is available.

        With ``reserve``, that future token is taken too, for callers that delay a request instead of rejecting it.
        """
        tokens, updated_at = self._buckets.get(key, (burst, now))
        tokens = refill(tokens, elapsed_s=now - updated_at, rate_per_s=rate_per_s, burst=burst)
        self._buckets[key] = (tokens - 1 if tokens >= 1 or reserve else tokens, now)
        if tokens >= 1:
            return 0.0
        return (1 - tokens) / rate_per_s if rate_per_s > 0 else math.inf
