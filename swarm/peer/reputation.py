"""Penalty scores that temporarily block misbehaving peers.

libp2p's scoring has no effect unless every weight is set, and it resets on disconnect. Here, each violation adds points
that decay over time, and a peer that reaches the limit is blocked for ten minutes. Roots are exempt, because an
attacker could otherwise isolate this peer by relaying through them.
"""

from __future__ import annotations

from typing import Final

import attrs
from cachetools import FIFOCache

#: The penalty for a protocol violation, such as a malformed RPC, an invalid signature or an oversized block.
MALFORMED: Final = 20.0
#: The penalty for a message that fails validation. An honest peer that learns of a new root first may relay 20 per
#: second for the ten seconds until the next poll. That must stay below the limit, while a flood must not.
UNWANTED: Final = 0.2
LIMIT: Final = 100.0
#: The decay rate, which keeps occasional errors from blocking a peer.
FADE_PER_S: Final = 1.0
BLOCK_S: Final = 600.0
#: Bounded because peer IDs cost nothing to create.
MAX_TRACKED_PEERS: Final = 4096


@attrs.define
class _Score:
    points: float
    at: float
    blocked_until: float = 0.0


class Reputation:
    """The penalty scores of peers. The peer IDs in ``exempt`` are never blocked."""

    def __init__(self, exempt: frozenset[str] = frozenset()) -> None:
        self.exempt = exempt
        self._scores: FIFOCache[str, _Score] = FIFOCache(MAX_TRACKED_PEERS)

    def penalise(self, peer_id: str, points: float, *, now: float) -> bool:
        """Penalise a peer.

        Args:
            peer_id: the peer's ID, in base58.
            points: ``MALFORMED`` or ``UNWANTED``.
            now: the monotonic time, in seconds.

        Returns:
            True if this penalty caused the peer to be blocked.
        """
        if peer_id in self.exempt:
            return False
        score = self._scores[peer_id] = self._scores.get(peer_id, _Score(points=0.0, at=now))
        score.points = max(0.0, score.points - (now - score.at) * FADE_PER_S) + points
        score.at = now
        if score.points < LIMIT or score.blocked_until > now:
            return False
        score.blocked_until = now + BLOCK_S
        score.points = 0.0
        return True

    def is_blocked(self, peer_id: str, *, now: float) -> bool:
        score = self._scores.get(peer_id)
        return score is not None and score.blocked_until > now and peer_id not in self.exempt

    def blocked(self, *, now: float) -> frozenset[str]:
        """Return the IDs of the currently blocked peers."""
        return frozenset(peer for peer in self._scores if self.is_blocked(peer, now=now))
