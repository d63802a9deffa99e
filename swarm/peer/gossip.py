"""Validation, deduplication and ordering of the roots' announcements.

Messages pass two filters. The *validator* runs inside libp2p before a message is relayed. It requires a new
announcement within the size limit, signed by the root that it names. libp2p caches a rejection and penalises the
relaying peer, so an anti-replay window distinguishes late messages from replays. The *reader* is stricter, and accepts
only an increasing (term, epoch, seq).

Gossip is only a hint. A full channel drops its oldest entry, and sequence gaps are counted but not filled.
"""

from __future__ import annotations

from typing import Final

import structlog
import trio
from libp2p.abc import ISubscriptionAPI
from libp2p.peer.id import ID
from libp2p.pubsub.pb import rpc_pb2

from swarm.errors import MalformedInput
from swarm.peer.addresses import parse_peer_id
from swarm.wire import MAX_GOSSIP_BYTES, Announcement, decode

log = structlog.get_logger(__name__)

#: The buffer size: 13 s of announcements at 20 per second. Older offers are useless.
CHANNEL_CAPACITY: Final = 256
#: The maximum reordering distance: 50 s at a root's highest rate, longer than any path through the mesh takes.
WINDOW: Final = 1024


class ReplayWindow:
    """A sliding anti-replay window (RFC 4303 §3.4.3) over one root's (epoch, seq) pairs.

    A later term supersedes all epochs of earlier terms, so the old instance of a restored root is ignored.
    """

    def __init__(self) -> None:
        self._epoch = (-1, -1)
        self._newest = -1
        self._accepted = 0

    def admit(self, epoch: int, seq: int, *, term: int = 0) -> bool:
        """Accept each message at most once. A later epoch supersedes earlier ones."""
        if (term, epoch) < self._epoch:
            return False
        if (term, epoch) > self._epoch:
            self._epoch, self._newest, self._accepted = (term, epoch), seq, 1
            return True
        ahead = seq - self._newest
        if ahead > 0:
            shifted = self._accepted << ahead if ahead < WINDOW else 0
            self._newest, self._accepted = seq, (shifted | 1) & ((1 << WINDOW) - 1)
            return True
        bit = 1 << -ahead if -ahead < WINDOW else 0
        if not bit or self._accepted & bit:
            return False
        self._accepted |= bit
        return True


class Gossip:
    """The validator, reader and output channel for one topic.

    Args:
        own_id: the local peer ID. Local messages are relayed but not delivered.
        topic: the topic.
        roots: the peer IDs whose messages are accepted.

    Attributes:
        announcements: the announcements, in order.
        gaps: the number of sequence gaps, including new epochs and dropped entries. An increase is a reason to poll.
        refused: the number of messages that failed validation.
    """

    def __init__(self, own_id: ID, topic: str, roots: frozenset[str]) -> None:
        self._own = own_id.to_bytes()
        self._topic = topic
        self._roots: dict[bytes, str] = {}
        self._windows: dict[str, ReplayWindow] = {}
        self._newest: dict[str, tuple[int, int, int]] = {}
        self._send, self.announcements = trio.open_memory_channel[Announcement](CHANNEL_CAPACITY)
        self._oldest = self.announcements.clone()
        self.gaps = 0
        self.refused = 0
        self.set_roots(roots)

    def set_roots(self, roots: frozenset[str]) -> None:
        """Replace the trusted roots, keeping the state of those that remain. Invalid peer IDs are ignored."""
        self._roots = {}
        for root in roots:
            try:
                self._roots[parse_peer_id(root).to_bytes()] = root
            except MalformedInput as exc:
                log.warning("root_ignored", reason=str(exc))
        for removed in self._windows.keys() - roots:
            del self._windows[removed]
        for removed in self._newest.keys() - roots:
            del self._newest[removed]

    def validate(self, forwarder: ID, message: rpc_pb2.Message) -> bool:
        """Decide whether to relay and deliver a message. This must not raise, which would stop the pubsub service."""
        if message.from_id == self._own:
            return len(message.data) <= MAX_GOSSIP_BYTES
        if self._is_valid(message):
            return True
        self.refused += 1
        log.debug("gossip_refused", forwarder=str(forwarder))
        return False

    def _is_valid(self, message: rpc_pb2.Message) -> bool:
        announcement = self._parse(message)
        if announcement is None:
            return False
        window = self._windows.setdefault(announcement.root, ReplayWindow())
        return window.admit(announcement.epoch, announcement.seq, term=announcement.term)

    def _parse(self, message: rpc_pb2.Message) -> Announcement | None:
        signer = self._roots.get(message.from_id)
        if signer is None or list(message.topicIDs) != [self._topic]:
            return None
        try:
            announcement = decode(message.data, Announcement, max_bytes=MAX_GOSSIP_BYTES)
        except MalformedInput:
            return None
        return announcement if announcement.root == signer else None

    async def read(self, subscription: ISubscriptionAPI) -> None:
        """Deliver validated messages until cancelled.

        It never waits for the consumer, so libp2p's queue stays empty.
        """
        while True:
            message = await subscription.get()
            if message.from_id == self._own:
                continue
            announcement = self._parse(message)
            if announcement is not None:
                self._deliver(announcement)

    def _deliver(self, announcement: Announcement) -> None:
        position = (announcement.term, announcement.epoch, announcement.seq)
        newest = self._newest.get(announcement.root)
        if newest is not None and position <= newest:
            return
        self._newest[announcement.root] = position
        if newest is not None and position != (*newest[:2], newest[2] + 1):
            self.gaps += 1
        try:
            self._send.send_nowait(announcement)
        except trio.WouldBlock:
            self._oldest.receive_nowait()
            self.gaps += 1
            self._send.send_nowait(announcement)

    def close(self) -> None:
        """Close the output channel."""
        self._send.close()
        self._oldest.close()
