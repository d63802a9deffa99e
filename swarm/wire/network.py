"""A worker's view of the peer-to-peer network, as reported to the root. It is only displayed, and never trusted."""

from __future__ import annotations

from typing import Annotated, Final

from msgspec import Meta

from swarm.wire.base import Count, PeerIdText, ReasonText, Request

#: Twice the number of peers that a worker dials.
MAX_REPORTED_PEERS: Final = 32
#: The size limit for a message in the WebSocket of a libp2p connection.
MAX_TUNNEL_MESSAGE_BYTES: Final = 64 * 1024

#: The peer's address is in the swarm's settings.
BOOTSTRAP: Final = "bootstrap"
MDNS: Final = "mdns"
DHT: Final = "dht"
#: The peer's address was saved earlier.
KNOWN: Final = "known"
#: The peer opened the connection.
INBOUND: Final = "inbound"

#: A TCP connection to an address on which one of the peers listens.
DIRECT: Final = "direct"
#: A TCP connection through the routers of both peers, which they opened together.
HOLE_PUNCH: Final = "hole-punch"
#: A WebSocket on the port of the root's API.
WEBSOCKET: Final = "websocket"

#: A key in the ``details`` of a WebSocket endpoint's 401 response: whether the request had an ``Upgrade`` header. It
#: lets a client without an API key find out whether a proxy drops WebSockets.
UPGRADE_DETAIL: Final = "upgrade"

#: The ways in which each connected peer was found, starting with the one that led to the connection. They are not an
#: enum, so that a later release can add one.
Peers = Annotated[
    dict[PeerIdText, Annotated[tuple[ReasonText, ...], Meta(min_length=1, max_length=4)]],
    Meta(max_length=MAX_REPORTED_PEERS),
]
#: How each of those peers is connected, such as ``direct`` or ``hole-punch``.
Transports = Annotated[
    dict[PeerIdText, Annotated[str, Meta(pattern=r"^[a-z][a-z0-9-]{0,19}$(?!\n)")]],
    Meta(max_length=MAX_REPORTED_PEERS),
]


class Arrivals(Request, frozen=True):
    """The number of tasks granted to a worker since it started, and how many of them it learned of by gossip."""

    total: Count = 0
    by_gossip: Count = 0
