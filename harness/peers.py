"""Helpers for the peer tests: configurations, polling with a deadline, and untrusted hosts."""

from __future__ import annotations

import contextlib
import hashlib
import itertools
from collections.abc import AsyncIterator, Callable, Sequence
from typing import Any

import swarm.peer  # noqa: F401 -- makes the bundled libp2p importable

# isort: split
import msgspec
import trio
from libp2p import new_host
from libp2p.abc import IHost
from libp2p.crypto.ed25519 import create_new_key_pair
from libp2p.crypto.keys import KeyPair
from libp2p.crypto.x25519 import create_new_key_pair as create_noise_key_pair
from libp2p.custom_types import TProtocol
from libp2p.host.basic_host import BasicHost
from libp2p.peer.id import ID
from libp2p.peer.peerinfo import info_from_p2p_addr
from libp2p.pubsub.pb import rpc_pb2
from libp2p.pubsub.validators import PUBSUB_SIGNING_PREFIX
from libp2p.security.noise.transport import PROTOCOL_ID as NOISE
from libp2p.security.noise.transport import Transport as Noise
from libp2p.tools.anyio_service import background_trio_service
from libp2p.utils.varint import encode_varint_prefixed
from multiaddr import Multiaddr

from harness.patience import TEST_TIMEOUT_S
from swarm.peer.config import PeerConfig
from swarm.peer.patches.host import build_host, hang_up
from swarm.peer.patches.pubsub import MESH_PROTOCOL, HardenedGossipSub, HardenedPubsub, build_pubsub
from swarm.wire import Announcement

TOPIC = "/swarm/test/tasks/1"
TAG = "/swarm/test"
#: The time budget for closing connections, listeners and services.
SHUTDOWN_BUDGET_S = 6.0
LOOPBACK = (Multiaddr("/ip4/127.0.0.1/tcp/0"),)
POLL_S = 0.01

_names = itertools.count()


def seed_of(name: str) -> bytes:
    """Derive a deterministic 32-byte seed from a name."""
    return hashlib.sha256(name.encode()).digest()


def config(name: str | None = None, **changes: Any) -> PeerConfig:
    """Return a loopback configuration, with the DHT and mDNS disabled by default."""
    seed = seed_of(name or f"peer {next(_names)}")
    values: dict[str, Any] = {"seed": seed, "topic": TOPIC, "rendezvous_tag": TAG, "dht": False}
    return PeerConfig(**(values | changes))


def announcement(root: str, *, epoch: int = 1, seq: int = 1, **fields: Any) -> bytes:
    """Encode a root's gossip message."""
    return msgspec.json.encode(Announcement(v=1, root=root, epoch=epoch, seq=seq, **fields))


async def eventually(condition: Callable[[], object], *, within_s: float = TEST_TIMEOUT_S) -> None:
    """Poll until a condition is true, or fail at the deadline."""
    with trio.fail_after(within_s):
        while not condition():  # noqa: ASYNC110 - libp2p has no event to wait for
            await trio.sleep(POLL_S)


class AllowAll:
    """A permissive ``Admission`` policy that records violations."""

    def __init__(self) -> None:
        self.violations: list[tuple[str, str]] = []
        self.blocked: set[str] = set()

    def is_blocked(self, peer_id: str) -> bool:
        return peer_id in self.blocked

    def dialable(self, peer_id: str, addresses: Sequence[Multiaddr]) -> list[Multiaddr]:
        return list(addresses)

    def dialled(self, peer_id: str, *, answered: bool) -> None:
        pass

    def misbehaved(self, peer_id: str, what: str) -> None:
        self.violations.append((peer_id, what))


@contextlib.asynccontextmanager
async def open_host(
    name: str | None = None, *, admission: AllowAll | None = None, psk: bytes | None = None
) -> AsyncIterator[BasicHost]:
    """Run a patched host without any services."""
    key_pair = create_new_key_pair(seed_of(name or f"host {next(_names)}"))
    host = build_host(key_pair, LOOPBACK, psk=psk, admission=admission or AllowAll())
    async with host.run(LOOPBACK):
        try:
            yield host
        finally:
            await hang_up(host)


@contextlib.asynccontextmanager
async def open_pubsub(
    name: str | None = None, *, admission: AllowAll | None = None, subscribe: bool = True
) -> AsyncIterator[tuple[BasicHost, HardenedPubsub, HardenedGossipSub]]:
    """Run a patched host with pubsub."""
    admission = admission or AllowAll()
    async with open_host(name, admission=admission) as host:
        pubsub, router = build_pubsub(host, topic=TOPIC, admission=admission)
        async with background_trio_service(pubsub), background_trio_service(router):
            await pubsub.wait_until_ready()
            if subscribe:
                await pubsub.subscribe(TOPIC)
            try:
                yield host, pubsub, router
            finally:
                await hang_up(host)


@contextlib.asynccontextmanager
async def open_untrusted_host(key_pair: KeyPair | None = None, **options: Any) -> AsyncIterator[IHost]:
    """Run a stock libp2p host that acts as an untrusted peer. It uses only Noise by default."""
    key_pair = key_pair or create_new_key_pair(seed_of(f"stranger {next(_names)}"))
    options.setdefault("sec_opt", {NOISE: Noise(key_pair, noise_privkey=create_noise_key_pair().private_key)})
    host = new_host(key_pair=key_pair, listen_addrs=LOOPBACK, muxer_preference="YAMUX", **options)
    async with host.run(LOOPBACK):
        try:
            yield host
        finally:
            await hang_up(host)  # type: ignore[arg-type]


async def connect(host: IHost, other: IHost | str) -> None:
    """Connect two hosts directly, bypassing the dialer."""
    address = other if isinstance(other, str) else str(other.get_addrs()[0])
    with trio.fail_after(TEST_TIMEOUT_S):
        await host.connect(info_from_p2p_addr(Multiaddr(address)))


def signed(
    key_pair: KeyPair, data: bytes, *, seqno: int, topic: str = TOPIC, origin: bytes | None = None
) -> rpc_pb2.Message:
    """Build a pubsub message signed by ``key_pair``. ``origin`` forges a different sender."""
    message = rpc_pb2.Message(
        data=data,
        topicIDs=[topic],
        from_id=origin or ID.from_pubkey(key_pair.public_key).to_bytes(),
        seqno=seqno.to_bytes(8, "big"),
    )
    message.signature = key_pair.private_key.sign(PUBSUB_SIGNING_PREFIX.encode() + message.SerializeToString())
    message.key = key_pair.public_key.serialize()
    return message


async def send_rpc(host: IHost, peer_id: str, *messages: rpc_pb2.Message) -> None:
    """Send messages in one RPC over a new pubsub stream."""
    await send_frame(host, peer_id, rpc_pb2.RPC(publish=messages).SerializeToString())


async def send_frame(host: IHost, peer_id: str, frame: bytes, *, protocol: str = MESH_PROTOCOL) -> None:
    """Send one length-prefixed frame over a new stream."""
    with trio.fail_after(TEST_TIMEOUT_S):
        stream = await host.new_stream(ID.from_string(peer_id), [TProtocol(protocol)])
        await stream.write(encode_varint_prefixed(frame))
        await stream.close()
