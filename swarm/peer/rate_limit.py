"""Per-peer rate limiting of inbound requests."""

from __future__ import annotations

from typing import Final

from libp2p.peer.id import ID

from swarm.system.net.token_bucket import TokenBuckets

#: The least recently active peer is evicted first, which resets its bucket.
MAX_TRACKED_PEERS: Final = 4096


class PeerRateLimiter:
    """One token bucket per peer.

    Args:
        per_s: the sustained rate, in requests per second.
        burst: the number of requests allowed at once after an idle period.
    """

    def __init__(self, per_s: float, *, burst: float) -> None:
        self._per_s = per_s
        self._burst = burst
        self._buckets = TokenBuckets(MAX_TRACKED_PEERS)

    def __len__(self) -> int:
        return len(self._buckets)

    def take(self, peer: ID, *, now: float) -> float:
        """Count a request, and return the number of seconds that it must wait."""
        return self._buckets.take(peer, rate_per_s=self._per_s, burst=self._burst, now=now, reserve=True)
