"""The root's libp2p connection to its Kubo node, through which Kubo joins the swarm's gossip and DHT.

The root dials, because Kubo may have no route to it. It asks for Kubo's addresses each time, since a restart can
change them.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import structlog

from rendezvous.peer.thread import PeerThread
from swarm.errors import IpfsUnreachable, StoreFull

log = structlog.get_logger()

CHECK_INTERVAL_S: Final = 5.0
_HINT: Final = (
    "results are still stored; to let Kubo relay gossip, give it a TCP address in Addresses.Swarm that the root can "
    "reach, and the same swarm.key as --psk"
)


async def stay_connected(peer: PeerThread, identify: Callable[[], Awaitable[tuple[str, Sequence[str]]]]) -> None:
    """Keep the peer connected to Kubo, whose peer ID and addresses ``identify`` returns. Log each change."""
    was_connected = None
    await peer.wait_started()
    while True:
        with contextlib.suppress(IpfsUnreachable, StoreFull):  # an outage raises its own alert
            peer_id, addresses = await identify()
            is_connected = await peer.connect(peer_id, addresses)
            if is_connected and not was_connected:
                log.info("kubo_connected", peer=peer_id)
            elif is_connected != was_connected and addresses:  # an offline node has none
                log.warning("kubo_not_connected", peer=peer_id, addrs=addresses, hint=_HINT)
            was_connected = is_connected
        await asyncio.sleep(CHECK_INTERVAL_S)
