"""Peer configuration, which can be imported without loading libp2p."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import TYPE_CHECKING, Final, Literal

import attrs

from swarm.errors import ConfigurationError

if TYPE_CHECKING:
    import trio

SEED_BYTES: Final = 32

#: Opens a byte stream to the root with this peer ID, through its API.
OpenTunnel = Callable[[str], AbstractAsyncContextManager["trio.abc.Stream"]]


def _validate_seed(_: object, __: object, value: bytes) -> None:
    if len(value) != SEED_BYTES:
        raise ConfigurationError(f"a peer's seed must be {SEED_BYTES} bytes, not {len(value)}")


@attrs.frozen(kw_only=True)
class Advertised:
    """The details that a root advertises over mDNS.

    Args:
        name: the swarm's name.
        key_id: the ID of the key that signs the swarm's settings.
        port: the API server's port.
        url: the root's URL, or None to use the record's addresses.
        by_invite: new workers need an invite.
        tls: the record's addresses serve HTTPS.
    """

    name: str
    key_id: str
    port: int
    url: str | None = None
    by_invite: bool = False
    tls: bool = False


@attrs.frozen(kw_only=True)
class PeerConfig:
    """The configuration of a peer.

    Args:
        seed: the 32-byte Ed25519 seed, which determines the peer ID.
        topic: the gossip topic.
        rendezvous_tag: the tag that the swarm's members advertise in the DHT.
        listen: the multiaddrs to listen on. ``0.0.0.0`` and ``::`` mean all interfaces, and port 0 picks a free port.
        roots: the peer IDs whose gossip is accepted.
        bootstrap: the roots' addresses, including ``/p2p/ID``. The peer stays connected to each.
        dht: join the LAN DHT and use it for discovery.
        dht_interval_s: the interval of the discovery loop.
        provide_interval_s: the interval between content advertisements in the DHT.
        mdns: use mDNS for discovery.
        advertisement: the root's mDNS advertisement, or None on a worker.
        psk: the 32-byte pre-shared key of a private network.
        known_peers: the file that stores recently seen peers.
        serve_to: the peer IDs that may fetch blocks in addition to the roots, or "any". A ``psk`` allows all peers.
        open_tunnel: connects to a root that cannot be dialled.
        is_root_remote: the root is on the internet, even if it has no public address in ``bootstrap``.
        relay_for: on a root, checks whether a peer ID is enrolled, and may therefore use the relay and ask for private
            addresses. Workers punch holes if ``dht`` is set.
        sequence_start: the GossipSub sequence number to count up from. By default, it comes from the clock.
    """

    seed: bytes = attrs.field(repr=False, validator=_validate_seed)
    topic: str
    rendezvous_tag: str
    listen: tuple[str, ...] = ("/ip4/127.0.0.1/tcp/0",)
    roots: frozenset[str] = frozenset()
    bootstrap: tuple[str, ...] = ()
    dht: bool = True
    dht_interval_s: float = 10.0
    #: An advertisement costs about 15 ms of CPU across the swarm, and servers accept ten per peer in ten seconds.
    provide_interval_s: float = 5.0
    mdns: bool = False
    advertisement: Advertised | None = None
    psk: bytes | None = attrs.field(default=None, repr=False)
    known_peers: Path | None = None
    serve_to: frozenset[str] | Literal["any"] = frozenset()
    open_tunnel: OpenTunnel | None = None
    is_root_remote: bool = False
    relay_for: Callable[[str], Awaitable[bool]] | None = None
    sequence_start: int | None = None
