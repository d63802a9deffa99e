"""How often one peer may ask something of us: a bucket a peer. Pure: the clock comes in."""

from __future__ import annotations

from typing import Final

from libp2p.peer.id import ID

from swarm.net.token_bucket import TokenBuckets

__all__ = ["Pace"]

#: Peers that are counted; the one that asked longest ago is forgotten first, and begins anew.
MAX_COUNTED: Final = 4096


class Pace:
    """When a peer's next request is served.

    Args:
        per_s: requests a second, in the long run.
        burst: requests that needn't wait after a pause.
    """

    def __init__(self, per_s: float, *, burst: float) -> None:
        self._per_s = per_s
        self._burst = burst
        self._buckets = TokenBuckets(MAX_COUNTED)

    def __len__(self) -> int:
        return len(self._buckets)

    def take(self, peer: ID, *, now: float) -> float:
        """Count a request; how long it has to wait, seconds."""
        return self._buckets.take(peer, rate_per_s=self._per_s, burst=self._burst, now=now, reserve=True)
