"""libp2p's message layer made safe against unknown peers: the overrides of ``hardened`` that are about GossipSub.

Bytes of an unknown peer never end it, nothing that he makes up is kept, and whoever is connected hears what is
published, however often connections come and go.
"""

from __future__ import annotations

import functools
import time
import weakref
from typing import Any, Final

import libp2p.pubsub.pubsub
import trio
from libp2p.abc import INetStream
from libp2p.custom_types import TProtocol
from libp2p.host.basic_host import BasicHost
from libp2p.peer.id import ID
from libp2p.pubsub.gossipsub import GossipSub
from libp2p.pubsub.pb import rpc_pb2
from libp2p.pubsub.pubsub import Pubsub
from libp2p.pubsub.rpc_queue import RpcQueue
from libp2p.pubsub.validators import signature_validator
from libp2p.utils.varint import read_varint_prefixed_bytes_limited

from swarm.errors import MalformedInput
from swarm.peer.patches.host import Admission

__all__ = ["MESH_PROTOCOL", "HardenedGossipSub", "HardenedPubsub", "build_pubsub"]

#: From 1.2 on each message costs one IDONTWANT to each mesh peer.
MESH_PROTOCOL: Final = "/meshsub/1.1.0"
#: Outbound RPCs that wait for one peer; the default of 32 lost 70 % of a burst. A mesh drop in a star is permanent.
RPC_QUEUE_SIZE: Final = 1024
#: Messages that wait for our own reader; the default is 32, what is lost is already marked seen.
SUBSCRIPTION_QUEUE_SIZE: Final = 4096
#: One RPC's messages (the replay to a newcomer has some sixty), ids (go-libp2p names 5,000 at most) and control parts.
MAX_RPC_MESSAGES: Final = 1024
MAX_RPC_IDS: Final = 10_000
MAX_RPC_PARTS: Final = 256
HEARTBEAT_S: Final = 1


async def _read_rpc(stream: Any, max_bytes: int) -> bytes:
    """Read one RPC of the message layer; one of more parts than any honest peer sends is malformed.

    Each message in it becomes a task and a signature to verify, each id a look-up: a megabyte of them are seconds.
    """
    frame = await read_varint_prefixed_bytes_limited(stream, max_bytes)
    rpc = rpc_pb2.RPC.FromString(frame)
    control = rpc.control
    naming: tuple[Any, ...] = (control.ihave, control.iwant, control.idontwant)
    ids = sum(len(one.messageIDs) for many in naming for one in many)
    parts = sum(len(many) for many in (*naming, control.graft, control.prune))
    if len(rpc.publish) > MAX_RPC_MESSAGES or ids > MAX_RPC_IDS or parts > MAX_RPC_PARTS:
        raise MalformedInput(f"an RPC of {len(rpc.publish)} messages, {ids} ids and {parts} parts of control")
    return frame


def _patch_modules() -> None:
    """Set what 0.8.1 offers no argument for. Each is read when it is used, so this works after the import."""
    pubsub: Any = libp2p.pubsub.pubsub
    pubsub.RpcQueue = functools.partial(RpcQueue, max_size=RPC_QUEUE_SIZE)
    pubsub.SUBSCRIPTION_CHANNEL_SIZE = SUBSCRIPTION_QUEUE_SIZE
    pubsub.read_varint_prefixed_bytes_limited = _read_rpc


_patch_modules()


class HardenedPubsub(Pubsub):
    """The message layer: bytes of an unknown peer never end it."""

    admission: Admission

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        # Two tasks (replay and sender) write one stream, and frames above 64 KiB interleave: a DecodeError at the
        # other end, which dies of it. One lock a stream, dropped with it.
        self._write_locks: weakref.WeakKeyDictionary[INetStream, trio.Lock] = weakref.WeakKeyDictionary()
        # 0.8.1 starts at whole seconds: a restart of a node that sent more than one message a second repeats its
        # sequence numbers, and its peers' seen-caches eat them for two minutes.
        self.counter = time.time_ns()

    async def run(self) -> None:
        """Serve until stopped; then end the thread of the seen-cache, which 0.8.1 leaves behind."""
        try:
            await super().run()
        finally:
            self.seen_messages.stop()

    async def push_msg(self, msg_forwarder: ID, msg: rpc_pb2.Message) -> None:
        """Take a message in. A malformed signer key or a validator's exception would cancel the whole service."""
        forwarder = str(msg_forwarder)
        try:
            if self.admission.is_blocked(forwarder):
                return
            # 0.8.1 drops a bad signature without telling who sent it. Verified again below: 64 µs of a few a second.
            if not self._is_msg_seen(msg) and not signature_validator(msg):
                self.admission.misbehaved(forwarder, "signature")
                return
            await super().push_msg(msg_forwarder, msg)
        except Exception as fault:  # noqa: BLE001 - supervision boundary: one message, of an unknown peer, is dropped
            self.admission.misbehaved(forwarder, f"message: {type(fault).__name__}")

    async def handle_dead_peer_queue(self) -> None:
        """Open the stream to a peer anew whose connection is closed, where it has another one.

        Two that dial one another at once have two connections; so has who comes back before its end was noticed. 0.8.1
        goes on writing to the stream of the closed one, and loses the next message.
        """
        async with self.dead_peer_receive_channel:
            self.event_handle_dead_peer_queue_started.set()
            async for peer in self.dead_peer_receive_channel:
                stream = self.peers.get(peer)
                if stream is None or stream.muxed_conn.is_closed or not self._peer_is_connected(peer):
                    self._handle_dead_peer(peer)

    def _forget_all_subscriptions(self, peer_id: ID) -> None:
        """Forget what a peer listens to once it is gone. As long as it isn't, it says so only once.

        0.8.1 forgets it with each stream of ours that ends: nothing that we publish goes to that peer any more.
        """
        if self._peer_is_connected(peer_id):
            self._replayed_recent_topics.pop(peer_id, None)  # what was on its way is sent again
        else:
            super()._forget_all_subscriptions(peer_id)

    async def _send_recent_messages_to_new_peer(self, peer_id: ID) -> None:
        """Take a peer into the mesh as soon as we can write to it, where it has told before what it listens to.

        0.8.1 leaves it to the next heartbeat, and what is published until then never gets there.
        """
        for topic in [topic for topic, peers in self.peer_topics.items() if peer_id in peers]:
            await self.router.on_peer_subscribed(peer_id, topic)
        await super()._send_recent_messages_to_new_peer(peer_id)

    async def write_msg(self, stream: INetStream, rpc_msg: rpc_pb2.RPC) -> bool:
        """Write one frame at a time (see the locks above)."""
        async with self._write_locks.setdefault(stream, trio.Lock()):
            return await super().write_msg(stream, rpc_msg)


class HardenedGossipSub(GossipSub):
    """The router of one topic."""

    topic: str

    async def handle_rpc(self, rpc: rpc_pb2.RPC, sender_peer_id: ID) -> None:
        """Heed what is about our topic. 0.8.1 keeps a record of each topic that an unknown peer names, without a bound.

        Peers that a PRUNE recommends are left out: whom we dial is the dialer's to say.
        """
        control = rpc.control
        for said in (control.ihave, control.graft, control.prune):
            ours: list[Any] = [one for one in said if one.topicID == self.topic]
            del said[:]
            said.extend(ours)
        for prune in control.prune:
            del prune.peers[:]
        del control.idontwant[:], control.observe[:], control.unobserve[:]
        await super().handle_rpc(rpc, sender_peer_id)

    def _periodic_security_cleanup(self) -> None:
        super()._periodic_security_cleanup()
        # Feeds only the adaptive mode, which is off; with it off nothing ever empties this list.
        self.recent_message_deliveries.clear()


def build_pubsub(host: BasicHost, *, topic: str, admission: Admission) -> tuple[HardenedPubsub, HardenedGossipSub]:
    """Make the message layer and its router for one topic (table in facts/libp2p.md)."""
    router = HardenedGossipSub(
        protocols=[TProtocol(MESH_PROTOCOL)],
        degree=6,
        degree_low=4,
        degree_high=12,
        heartbeat_interval=HEARTBEAT_S,  # 120 by default: mesh repair waits for it
        adaptive_gossip_enabled=False,  # sets the heartbeat to 30 or 60 s where the swarm is smaller than the degree
        spam_protection_enabled=False,  # throttles our own publishes to 10 messages a second
        eclipse_protection_enabled=False,  # addresses are never recorded: it does nothing
        pending_messages_ttl=0.0,  # every publish is queued for every peer that isn't subscribed …
        max_pending_messages_per_peer=1,  # … and 0 means without bound
    )
    router.topic = topic
    pubsub = HardenedPubsub(
        host,
        router,
        seen_ttl=120,
        validation_cache_size=64,  # a list that is searched for each message
        strict_signing=True,
        allowed_topics={topic},  # unknown peers can't fill our memory with subscriptions
    )
    pubsub.admission = admission
    return pubsub, router
