"""Connections to the peers that mDNS finds."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import structlog
import trio
from libp2p.host.basic_host import BasicHost

from swarm.peer.config import PeerConfig
from swarm.peer.dialer import Dialer
from swarm.peer.mdns import run_mdns, scope_of

__all__: list[str] = []

log = structlog.get_logger(__name__)

#: The most mDNS peers queued for dialling.
MAX_QUEUED_MDNS_PEERS: Final = 16
MAX_CONCURRENT_MDNS_DIALS: Final = 4


async def discover_by_mdns(host: BasicHost, dialer: Dialer, config: PeerConfig, addresses: Sequence[str]) -> None:
    """Announce these addresses on the local network, and dial the swarm's peers there, until cancelled."""
    send, found = trio.open_memory_channel[tuple[str, ...]](MAX_QUEUED_MDNS_PEERS)

    async def dial() -> None:
        async for peer in found:
            await dialer.dial_mdns_peer(host, peer)

    async with trio.open_nursery() as nursery:
        for _ in range(MAX_CONCURRENT_MDNS_DIALS):
            nursery.start_soon(dial)
        try:
            scope = scope_of(config.rendezvous_tag)
            await run_mdns(str(host.get_id()), addresses, send, scope=scope, advertisement=config.advertisement)
        except OSError as exc:  # without multicast, the DHT and the roots still work
            log.warning("mdns_unavailable", reason=str(exc))
