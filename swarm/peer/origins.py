"""A record of how each peer was found."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from cachetools import LRUCache

from swarm.wire.network import BOOTSTRAP, DHT, INBOUND, MDNS

#: More than a root's connections. Discovery also returns peers that are never dialled.
MAX_PEERS: Final = 4096


class Origins:
    """The reason for each connection, and the discovery methods that have returned each peer.

    Args:
        is_bootstrap: checks whether a peer's address is in the swarm's settings.
    """

    def __init__(self, is_bootstrap: Callable[[str], bool]) -> None:
        self._is_bootstrap = is_bootstrap
        self._dialled: LRUCache[str, str] = LRUCache(MAX_PEERS)
        self._discovered: LRUCache[tuple[str, str], bool] = LRUCache(MAX_PEERS)

    def record_discovery(self, peer_id: str, method: str) -> None:
        self._discovered[peer_id, method] = True

    def record_dial(self, peer_id: str, method: str) -> None:
        self._dialled[peer_id] = method

    def forget(self, peer_id: str) -> None:
        """Forget a peer that has disconnected. It may return with other settings."""
        self._dialled.pop(peer_id, None)
        for method in (MDNS, DHT):
            self._discovered.pop((peer_id, method), None)

    def get(self, peer_id: str) -> tuple[str, ...]:
        """Return the reason for the connection to a peer, followed by any other methods that have found it."""
        reason = BOOTSTRAP if self._is_bootstrap(peer_id) else self._dialled.get(peer_id, INBOUND)
        others = (method for method in (MDNS, DHT) if method != reason and self._discovered.get((peer_id, method)))
        return (reason, *others)
