"""The download of an input's leaves from other workers, with the root as the fallback.

Each connected worker is asked repeatedly which leaves it has, and which it has requested from the root. The root is
asked first for the others, in random order. Workers that start together therefore get different leaves from the root,
and the rest from each other.

Peers are not trusted, and may be slow. One that fails is left alone for a while. Each leaf from a peer earns the peers
about the time that the root takes for one. Whenever that time has run out, the root is asked regardless of what they
have promised.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Awaitable, Callable, Collection
from typing import TYPE_CHECKING, Final

import attrs
import structlog
import trio

from swarm.errors import ClosedError, SwarmError, UnreachableError
from swarm.executors.base import TaskDeferred, TaskFailed
from swarm.ipfs.cid import LEAF_BYTES
from swarm.model import Cid
from swarm.protocol.inputs import MAX_ROOT_REQUESTS, Availability
from swarm.system.net.backoff import backoff
from swarm.worker.inputs.blocks import BlockFile
from swarm.worker.inputs.root import RootSource
from swarm.worker.inputs.usage import get_usage
from swarm.worker.preparations import get_progress
from swarm.worker.traffic import Traffic

if TYPE_CHECKING:
    from swarm.peer.node import Peer

log = structlog.get_logger()

#: A smaller input comes from the root alone, because asking every peer would cost more.
MIN_SHARED_LEAVES: Final = 3
#: A worker without a peer or a bandwidth limit makes this many further requests to the root at once. With only two
#: leaves on their way, a round trip of 50 ms limits it to 40 MB/s, and so does a delayed ACK over SSH.
EXTRA_ROOT_REQUESTS: Final = 4
#: The time that peers have before the first request to the root.
HEAD_START_S: Final = 0.05
#: Peers may be this many times slower than the root, whose uplink all workers share.
MAX_SLOWDOWN: Final = 1.25
#: The least time that a leaf earns. Peers that send over 20 MB/s are preferred however fast the root is.
MIN_LEAF_S: Final = 0.05
#: The most time that peers can have in hand.
STALL_S: Final = 5.0
#: The interval between questions to a peer. With many peers it is longer, to keep to this total rate.
POLL_S: Final = 0.25
MAX_POLLS_PER_S: Final = 25
#: The number of peers that send at once, and the leaves in each request. On a 10 Mbit/s link, they take 7 s.
MAX_SENDERS: Final = 4
LEAVES_PER_REQUEST: Final = 2
FETCH_TIMEOUT_S: Final = 15.0
#: The backoff for a peer that has failed.
RETRY_S: Final = 5.0
MAX_RETRY_S: Final = 600.0


@attrs.define(eq=False)
class _Offer:
    """The leaves that a peer has, and those that it has requested from the root."""

    present: set[Cid] = attrs.field(factory=set)
    requested: Collection[Cid] = ()
    has_responded: bool = False


class Download:
    """One attempt to complete a file.

    Args:
        get_peers: Returns the worker's peer, or None while it has none.
        traffic: The owner's limits on downloads, if any.
        on_received: Called with the size of each leaf.
    """

    def __init__(
        self,
        file: BlockFile,
        root: RootSource,
        get_peers: Callable[[], Peer | None],
        traffic: Traffic | None,
        on_received: Callable[[int], object],
    ) -> None:
        self._on_received = on_received
        self._traffic = traffic
        self._file = file
        self._root = root
        self._get_peers = get_peers
        self._offers: dict[str, _Offer] = {}
        #: The leaves that have been requested from peers.
        self._in_flight: set[Cid] = set()
        self._senders = trio.Semaphore(MAX_SENDERS)
        self._received_bytes: Counter[str] = Counter()
        self._started_at = trio.current_time()
        #: Until this time, the root is not asked for the leaves that peers offer.
        self._peers_deadline = self._started_at + HEAD_START_S
        #: The time per leaf at the root's latest rate, or 0 if it has sent none.
        self._root_leaf_s = 0.0
        self._changed = trio.Event()
        self._scope = trio.CancelScope()
        self._error: Exception | None = None

    async def run(self) -> None:
        """Download the missing leaves. It raises the errors of ``RootSource`` and ``BlockFile.write``."""
        if self._traffic is not None:
            self._traffic.check_size(sum(self._file.leaves[cid].size_bytes for cid in self._file.missing))
        is_shared = len(self._file.leaves) >= MIN_SHARED_LEAVES
        with self._scope:
            async with trio.open_nursery() as nursery:
                if is_shared:
                    self._add_peers(nursery)
                for _ in range(MAX_ROOT_REQUESTS):
                    nursery.start_soon(self._supervise, self._use_root)
                for _ in range(EXTRA_ROOT_REQUESTS if self._traffic is None else 0):
                    nursery.start_soon(self._supervise, self._use_root_alone)
                while is_shared:
                    await trio.sleep(POLL_S)
                    self._add_peers(nursery)
        if self._error is not None:
            raise self._error
        if is_shared:
            took_s = round(trio.current_time() - self._started_at, 3)
            log.info("input_downloaded", cid=self._root.ref.cid, took_s=took_s, **self._received_bytes)

    async def _supervise(self, fetch: Callable[..., Awaitable[None]], *arguments: object) -> None:
        """End the download at the first error, so that the caller gets no exception group."""
        try:
            await fetch(*arguments)
        except (SwarmError, OSError, TaskFailed, TaskDeferred) as exc:
            self._error = self._error or exc
            self._scope.cancel()

    def _notify(self) -> None:
        self._changed.set()
        self._changed = trio.Event()

    async def _save(self, cid: Cid, block: bytes, counter: str) -> None:
        await self._file.write(cid, block)
        self._received_bytes[counter] += len(block)
        self._on_received(len(block))
        get_usage().downloaded_bytes += len(block)
        get_progress().add_received(len(block))
        if self._traffic is not None:
            await self._traffic.receive(len(block), prepaid_bytes=0.0)
        if not self._file.missing:
            self._scope.cancel()

    async def _use_root(self) -> None:
        while True:
            if wanted := self._list_for_root():
                await self._fetch_from_root(*_choose(wanted, 1))
            else:
                remaining_s = self._peers_deadline - trio.current_time()
                with trio.move_on_after(remaining_s if remaining_s > 0 else POLL_S):
                    await self._changed.wait()

    async def _use_root_alone(self) -> None:
        while self._get_peers() is None and (wanted := self._list_for_root()):
            await self._fetch_from_root(*_choose(wanted, 1))

    async def _fetch_from_root(self, cid: Cid) -> None:
        started_at = trio.current_time()
        self._file.requested.add(cid)
        try:
            block = await self._root.fetch_block(cid)
            await self._save(cid, block, "root_bytes")
        finally:
            self._file.requested.discard(cid)
        if len(block) == LEAF_BYTES:  # the last leaf can be too short to measure
            self._root_leaf_s = (trio.current_time() - started_at) / MAX_ROOT_REQUESTS

    def _extend_peers_deadline(self) -> None:
        now = trio.current_time()
        earned_s = max(MIN_LEAF_S, MAX_SLOWDOWN * self._root_leaf_s)
        self._peers_deadline = min(max(self._peers_deadline, now) + earned_s, now + STALL_S)

    def _list_for_root(self) -> set[Cid]:
        """Return the leaves that may be requested from the root now."""
        now, offers = trio.current_time(), self._offers.values()
        if now - self._started_at < HEAD_START_S and not all(offer.has_responded for offer in offers):
            return set()
        wanted = self._file.missing - self._file.requested
        unoffered = wanted
        for offer in offers:
            unoffered = unoffered.difference(offer.present, offer.requested)
        if unoffered or now < self._peers_deadline:
            return unoffered
        return (wanted - self._in_flight) or wanted

    def _add_peers(self, nursery: trio.Nursery) -> None:
        if (peers := self._get_peers()) is None:
            return
        for peer_id in peers.list_workers():
            if peer_id not in self._offers:
                self._offers[peer_id] = _Offer()
                nursery.start_soon(self._supervise, self._use_peer, peers, peer_id)

    async def _use_peer(self, peers: Peer, peer_id: str) -> None:
        delays = backoff(RETRY_S, MAX_RETRY_S)
        while peer_id in peers.list_workers():
            try:
                availability = await peers.present_permit(peer_id, await self._root.fetch_permit())
                self._set_offer(peer_id, availability)
                if not await self._fetch_offered(peers, peer_id):
                    await trio.sleep(max(POLL_S, len(self._offers) / MAX_POLLS_PER_S))
            except (UnreachableError, ClosedError) as exc:
                log.debug("input_peer_failed", peer=peer_id, reason=str(exc))
                self._set_offer(peer_id, Availability())
                await trio.sleep(next(delays))
        del self._offers[peer_id]

    def _set_offer(self, peer_id: str, availability: Availability) -> None:
        present = availability.select_present(self._file.leaves)
        self._offers[peer_id] = _Offer(present, availability.requested, has_responded=True)
        self._notify()

    async def _fetch_offered(self, peers: Peer, peer_id: str) -> bool:
        """Fetch some leaves from a peer. Return False if it has none that are needed.

        Raises:
            UnreachableError: The peer did not send them all in time.
        """
        async with self._senders:
            wanted = (self._offers[peer_id].present & self._file.missing) - self._in_flight
            wanted = (wanted - self._file.requested) or wanted  # the root may be the slow one
            if not wanted:
                return False
            cids = _choose(wanted, LEAVES_PER_REQUEST)
            self._in_flight.update(cids)
            try:
                blocks = await peers.fetch_blocks(peer_id, cids, timeout_s=FETCH_TIMEOUT_S)
                for cid, block in blocks.items():
                    self._extend_peers_deadline()
                    await self._save(cid, block, "peer_bytes")
            finally:
                self._in_flight.difference_update(cids)
        if len(blocks) < len(cids):
            raise UnreachableError(peer_id, "did not send a block that it had offered")
        return True


def _choose(cids: Collection[Cid], count: int) -> list[Cid]:
    return random.sample(list(cids), min(count, len(cids)))
