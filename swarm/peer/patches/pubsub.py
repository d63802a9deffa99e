"""Fixes and resource limits for py-libp2p's pubsub and GossipSub.

With these patches, untrusted input can neither crash the service nor grow its memory without bound, and connected peers
keep receiving messages across reconnects and outside the mesh.
"""

from __future__ import annotations

import functools
import time
import weakref
from collections import defaultdict
from collections.abc import Iterable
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

#: From version 1.2, every message costs one IDONTWANT per mesh peer.
MESH_PROTOCOL: Final = "/meshsub/1.1.0"
#: The outbound queue per peer. The default of 32 lost 70% of a burst, and a star topology cannot recover them.
RPC_QUEUE_SIZE: Final = 1024
#: The inbound queue, 32 by default. A dropped message is already marked as seen, so it never arrives again.
SUBSCRIPTION_QUEUE_SIZE: Final = 4096
#: Limits per RPC. The replay to a new peer has about 60 messages, and go-libp2p sends at most 5,000 IDs.
MAX_RPC_MESSAGES: Final = 1024
MAX_RPC_IDS: Final = 10_000
MAX_RPC_PARTS: Final = 256
HEARTBEAT_S: Final = 1


async def _read_rpc(stream: Any, max_bytes: int) -> bytes:
    """Read an RPC, and reject it if it has too many entries.

    Each message costs a task and a signature check, and each ID a lookup, so a megabyte of them would take seconds.
    """
    frame = await read_varint_prefixed_bytes_limited(stream, max_bytes)
    rpc = rpc_pb2.RPC.FromString(frame)
    control = rpc.control
    id_lists: tuple[Any, ...] = (control.ihave, control.iwant, control.idontwant)
    ids = sum(len(entry.messageIDs) for entries in id_lists for entry in entries)
    parts = sum(len(entries) for entries in (*id_lists, control.graft, control.prune))
    if len(rpc.publish) > MAX_RPC_MESSAGES or ids > MAX_RPC_IDS or parts > MAX_RPC_PARTS:
        raise MalformedInput(f"oversized RPC: {len(rpc.publish)} messages, {ids} IDs and {parts} control entries")
    return frame


def _patch_modules() -> None:
    """Override the globals that 0.8.1 has no options for. They are read on use, so patching after import works."""
    pubsub: Any = libp2p.pubsub.pubsub
    pubsub.RpcQueue = functools.partial(RpcQueue, max_size=RPC_QUEUE_SIZE)
    pubsub.SUBSCRIPTION_CHANNEL_SIZE = SUBSCRIPTION_QUEUE_SIZE
    pubsub.read_varint_prefixed_bytes_limited = _read_rpc


_patch_modules()


class HardenedPubsub(Pubsub):
    """A pubsub service that survives malformed input."""

    admission: Admission

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        # The replay and sender tasks share a stream. Without a lock, frames above 64 KiB interleave and crash the
        # receiver with a DecodeError.
        self._write_locks: weakref.WeakKeyDictionary[INetStream, trio.Lock] = weakref.WeakKeyDictionary()
        # 0.8.1 seeds sequence numbers from whole seconds. A node that sends more than one message per second would
        # reuse them after a restart, and peers would drop its messages as duplicates for two minutes.
        self.counter = time.time_ns()

    async def run(self) -> None:
        """Run the service, and then stop the seen-cache thread, which 0.8.1 leaks."""
        try:
            await super().run()
        finally:
            self.seen_messages.stop()

    def _is_subscribed_to_msg(self, msg: rpc_pb2.Message) -> bool:
        """Skip duplicates, which most messages are, before 0.8.1 starts a task for each."""
        return super()._is_subscribed_to_msg(msg) and not self._is_msg_seen(msg)

    async def push_msg(self, msg_forwarder: ID, msg: rpc_pb2.Message) -> None:
        """Process a message. In 0.8.1, a malformed key or a validator exception cancels the whole service."""
        forwarder = str(msg_forwarder)
        try:
            if self.admission.is_blocked(forwarder):
                return
            # 0.8.1 does not report the sender of a bad signature. Verifying twice costs 64 µs, a few times per second.
            if not self._is_msg_seen(msg) and not signature_validator(msg):
                self.admission.misbehaved(forwarder, "signature")
                return
            await super().push_msg(msg_forwarder, msg)
        except Exception as exc:  # noqa: BLE001 - supervision boundary: drop only this message
            self.admission.misbehaved(forwarder, f"message: {type(exc).__name__}")

    async def handle_dead_peer_queue(self) -> None:
        """Reopen a peer's stream if its connection has closed and another one remains.

        Peers have two connections after a simultaneous dial or a quick reconnect. 0.8.1 keeps writing to the closed
        one, and loses the next message.
        """
        async with self.dead_peer_receive_channel:
            self.event_handle_dead_peer_queue_started.set()
            async for peer in self.dead_peer_receive_channel:
                stream = self.peers.get(peer)
                if stream is None or stream.muxed_conn.is_closed or not self._peer_is_connected(peer):
                    self._handle_dead_peer(peer)

    def _forget_all_subscriptions(self, peer_id: ID) -> None:
        """Delete a peer's subscriptions only once it has disconnected, because it does not repeat them.

        0.8.1 deletes them whenever an outbound stream ends, and then publishes nothing more to that peer.
        """
        if self._peer_is_connected(peer_id):
            self._replayed_recent_topics.pop(peer_id, None)  # resend the messages that were in flight
        else:
            super()._forget_all_subscriptions(peer_id)

    async def _send_recent_messages_to_new_peer(self, peer_id: ID) -> None:
        """Add an already subscribed peer to the mesh as soon as its stream is writable.

        0.8.1 waits for the next heartbeat, so the peer misses everything published until then.
        """
        for topic in [topic for topic, peers in self.peer_topics.items() if peer_id in peers]:
            await self.router.on_peer_subscribed(peer_id, topic)
        await super()._send_recent_messages_to_new_peer(peer_id)

    async def write_msg(self, stream: INetStream, rpc_msg: rpc_pb2.RPC) -> bool:
        """Write one frame at a time per stream."""
        async with self._write_locks.setdefault(stream, trio.Lock()):
            return await super().write_msg(stream, rpc_msg)


class HardenedGossipSub(GossipSub):
    """A GossipSub router restricted to one topic."""

    topic: str

    def _get_subscribers(self) -> set[ID]:
        return set(self.pubsub.peer_topics.get(self.topic, ())) if self.pubsub is not None else set()

    def _get_peers_to_send(
        self, topic_ids: Iterable[str], msg_forwarder: ID, origin: ID, msg_id: bytes | None = None
    ) -> Iterable[ID]:
        """Send local messages to every subscriber. This is GossipSub 1.1's flood publishing, which 0.8.1 lacks.

        The mesh holds at most twelve peers, but a root can be the only peer of many more workers.
        """
        if self.pubsub is not None and origin == self.pubsub.my_id:
            return self._get_subscribers()
        return super()._get_peers_to_send(topic_ids, msg_forwarder, origin, msg_id)

    def gossip_heartbeat(self) -> defaultdict[ID, dict[str, list[bytes]]]:
        """List each new message once to every subscriber outside the mesh.

        0.8.1 lists it three times to six random ones. That takes more RPCs, and never reaches a recently pruned peer.
        """
        gossip: defaultdict[ID, dict[str, list[bytes]]] = defaultdict(dict)
        if message_ids := [entry.mid for entry in self.mcache.history[0]]:
            for peer in self._get_subscribers() - self.mesh.get(self.topic, set()):
                gossip[peer][self.topic] = message_ids
        return gossip

    async def handle_rpc(self, rpc: rpc_pb2.RPC, sender_peer_id: ID) -> None:
        """Ignore control messages for other topics, for which 0.8.1 would store unbounded state.

        Peers suggested in a PRUNE are ignored too, because only the dialer decides which peers to dial.
        """
        control = rpc.control
        for entries in (control.ihave, control.graft, control.prune):
            relevant: list[Any] = [entry for entry in entries if entry.topicID == self.topic]
            del entries[:]
            entries.extend(relevant)
        for prune in control.prune:
            del prune.peers[:]
        del control.idontwant[:], control.observe[:], control.unobserve[:]
        await super().handle_rpc(rpc, sender_peer_id)

    def _periodic_security_cleanup(self) -> None:
        super()._periodic_security_cleanup()
        # Only adaptive gossip uses and clears this list, and it is disabled.
        self.recent_message_deliveries.clear()


def build_pubsub(host: BasicHost, *, topic: str, admission: Admission) -> tuple[HardenedPubsub, HardenedGossipSub]:
    """Create the pubsub service and router for one topic."""
    router = HardenedGossipSub(
        protocols=[TProtocol(MESH_PROTOCOL)],
        degree=6,
        degree_low=4,
        degree_high=12,
        heartbeat_interval=HEARTBEAT_S,  # the default of 120 s delays mesh repair
        adaptive_gossip_enabled=False,  # would slow the heartbeat to 30 or 60 s in swarms below the degree
        spam_protection_enabled=False,  # would limit local publishing to 10 messages per second
        eclipse_protection_enabled=False,  # has no effect, because addresses are never recorded
        pending_messages_ttl=0.0,  # otherwise every message is queued for every unsubscribed peer
        max_pending_messages_per_peer=1,  # 0 would mean unlimited
    )
    router.topic = topic
    # All scores are zero, but 0.8.1 would still graft "better" peers at every heartbeat and then prune the excess.
    # The resulting backoffs can empty the mesh.
    router.scorer = None
    pubsub = HardenedPubsub(
        host,
        router,
        seen_ttl=120,
        validation_cache_size=64,  # this list is searched linearly for every message
        strict_signing=True,
        allowed_topics={topic},  # keeps peers from exhausting memory with subscriptions
    )
    pubsub.admission = admission
    return pubsub, router
