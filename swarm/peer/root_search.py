"""Lookup of an unreachable root's new URL through recently seen peers."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from swarm.peer.config import PeerConfig
from swarm.peer.node import open_peer
from swarm.peer.root_record import RootLocation

#: Live peers respond within two seconds, but some known peers will be offline.
SEARCH_TIMEOUT_S: Final = 15.0


async def search_root(
    key_id: str,
    *,
    seed: bytes,
    listen: tuple[str, ...],
    known_peers: Path,
    psk: bytes | None = None,
    timeout_s: float = SEARCH_TIMEOUT_S,
    dead_url: str = "",
) -> RootLocation | None:
    """Start a temporary peer and look up a root in the DHT. Return None if it is not found.

    Args:
        key_id: the ID of the swarm's key.
        seed: the temporary peer's 32-byte seed.
        listen: the multiaddrs to listen on. Peers on these networks may be dialled.
        known_peers: the file that stores recently seen peers.
        psk: the 32-byte pre-shared key of a private network.
        timeout_s: the total timeout.
        dead_url: a URL that does not respond. The search continues while it is the only one on record.

    Raises:
        ConfigurationError: an address cannot be bound.
    """
    name = f"/swarm/{key_id}/search"  # an unused topic and tag, so that the peer joins no swarm
    config = PeerConfig(seed=seed, topic=name, rendezvous_tag=name, listen=listen, known_peers=known_peers, psk=psk)
    async with open_peer(config) as peer:
        return await peer.find_root(key_id, timeout_s=timeout_s, dead_url=dead_url)
