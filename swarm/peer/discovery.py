"""The peer discovery loop: every 10 seconds, look up the swarm's rendezvous tag in the DHT and dial new peers.

``Rendezvous.run`` is the loop. Lookups account for most of an idle node's CPU use, so it slows down when it stops
finding peers, and speeds up again when one disconnects. Lookups always query the network. libp2p's own lookup prefers
the local store, so a provider would see only itself for 48 hours.

This module also publishes the root's URLs, and the content listed in ``provided``.

GossipSub's peer exchange is not used. In py-libp2p 0.8.1 it only informs peers that are being left, so sixteen peers
connected to one hub never discovered each other.
"""

from __future__ import annotations

import hashlib
import random
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import structlog
import trio
from libp2p.abc import INetConn
from libp2p.host.basic_host import BasicHost
from libp2p.peer.id import ID

from swarm.content.cid import parse_cid
from swarm.errors import MalformedInput
from swarm.model import Cid
from swarm.peer.addresses import Multiaddr, parse_peer_id
from swarm.peer.dialer import Dialer
from swarm.peer.patches.dht import MAX_CLOSER, HardenedDht, speaks_dht
from swarm.peer.provided import Provided
from swarm.peer.root_record import RootLocation, RootRecord, key_of_root, latest_of
from swarm.wire.network import DHT

__all__ = ["Interval", "Rendezvous", "key_of_digest", "key_of_tag"]

log = structlog.get_logger(__name__)

#: A provider record expires after 30 minutes, and is lost sooner if the node that holds it leaves.
PROVIDE_INTERVAL_S: Final = 300.0
#: The loop slows down after this many rounds without a new peer, which is five minutes by default.
IDLE_ROUNDS: Final = 30
IDLE_INTERVAL_S: Final = 60.0
#: In a swarm of twenty, a full lookup queries every peer and would cost each 5% of a core. So only one in this many
#: idle rounds runs a full lookup. The others query a few of the closest known peers.
FULL_LOOKUP_EVERY: Final = 6
QUICK_LOOKUP_PEERS: Final = 3
#: The timeout for a whole round. libp2p allows 30 s for a single lookup.
ROUND_TIMEOUT_S: Final = 45.0
#: The timeout per peer. With libp2p's default, a dead peer in the table would cost 10 s in every round.
QUERY_TIMEOUT_S: Final = 5.0
MAX_CONCURRENT_QUERIES: Final = 10
#: The most providers to use from one lookup, which limits the dials that a malicious peer can cause.
MAX_PROVIDERS: Final = 256


def key_of_digest(digest: bytes) -> str:
    """Return the DHT key of a SHA-256 digest, as the hex multihash that libp2p's ``provide`` expects."""
    return "1220" + digest.hex()


def key_of_tag(tag: str) -> str:
    """Return the DHT key of a rendezvous tag, which equals that of the tag's CIDv1."""
    return key_of_digest(hashlib.sha256(tag.encode()).digest())


def _is_peer_id(peer: ID) -> bool:
    try:
        parse_peer_id(str(peer))
    except MalformedInput:
        return False
    return True


class Interval:
    """The adaptive interval between discovery rounds.

    Args:
        base_s: the interval while new peers are being found.
    """

    def __init__(self, base_s: float) -> None:
        self.base_s = base_s
        self._idle_rounds = 0

    def round_done(self, *, met: int) -> None:
        """Record a round and the number of new peers that it found."""
        self._idle_rounds = 0 if met else self._idle_rounds + 1

    def lost(self) -> None:
        """Return to the base interval because a peer has disconnected."""
        self._idle_rounds = 0

    @property
    def is_thorough(self) -> bool:
        """True if the next round should run a full lookup."""
        return self._idle_rounds % FULL_LOOKUP_EVERY == 0

    @property
    def wait_s(self) -> float:
        return max(self.base_s, IDLE_INTERVAL_S) if self._idle_rounds >= IDLE_ROUNDS else self.base_s


class Rendezvous:
    """A host's DHT-based discovery of peers, roots and content.

    Args:
        host: the libp2p host.
        dht: the host's DHT.
        dialer: dials the discovered peers.
        tag: the swarm's rendezvous tag.
        interval_s: the interval between rounds while new peers are being found.
        root_record: returns the root record to publish, or None on a worker.

    Attributes:
        successor: the location of the root that has replaced this one, if any.
    """

    def __init__(
        self,
        host: BasicHost,
        dht: HardenedDht,
        dialer: Dialer,
        *,
        tag: str,
        interval_s: float,
        root_record: Callable[[], RootRecord | None] = lambda: None,
    ) -> None:
        self._host = host
        self._dht = dht
        self._dialer = dialer
        self._key = key_of_tag(tag)
        self._interval = Interval(interval_s)
        self._provided_at = -PROVIDE_INTERVAL_S
        self._provided_to: frozenset[INetConn] = frozenset()
        self._last_error = ""
        self._without_dht: set[ID] = set()
        self._root_record = root_record
        self.successor: RootLocation | None = None
        self._published_record: RootRecord | None = None
        self._published_at = -PROVIDE_INTERVAL_S

    async def run(self) -> None:
        """Run the discovery loop until cancelled."""
        while True:
            started_at = trio.current_time()
            with trio.move_on_after(ROUND_TIMEOUT_S):
                try:
                    await self._round()
                    self._last_error = ""
                except Exception as exc:  # noqa: BLE001 - supervision boundary: libp2p can raise anything
                    if type(exc).__name__ != self._last_error:  # log a recurring error only once
                        self._last_error = type(exc).__name__
                        log.warning("dht_round_failed", fault=repr(exc))
            await self._wait(started_at)

    async def _round(self) -> None:
        await self._advertise_tag()
        peers = await self._find(self._key, is_thorough=self._interval.is_thorough)
        new_peers = await self._dialer.dial_discovered(self._host, peers, found_by=DHT)
        self._interval.round_done(met=new_peers)
        if new_peers:
            await self._advertise_tag()
        await self._publish_root_record()

    async def _publish_root_record(self) -> None:
        """Store the root's URLs on the closest DHT servers, unless a root with a later term has done so."""
        own, now = self._root_record(), trio.current_time()
        is_current = own == self._published_record and now - self._published_at < PROVIDE_INTERVAL_S
        if own is None or is_current or not self._servers():
            return
        latest = await self.find_root(own.key_id)
        if latest is not None and latest.term > own.term:
            self.successor = latest
        else:
            await self._dht.put_value(key_of_root(own.key_id), own.record())
        self._published_record, self._published_at = own, now

    async def find_root(self, key_id: str) -> RootLocation | None:
        """Look up the location of the root with this key. Return None if there is no valid record."""
        await self._add_servers()
        key = key_of_root(key_id).encode()
        store = self._dht.value_store
        records: list[bytes] = []

        async def query(peer: ID) -> None:
            record = await store._get_from_peer(peer, key)
            if isinstance(record, bytes):
                records.append(record)

        await self._query_closest(key, query)
        return latest_of(key_id, records)

    async def _wait(self, started_at: float) -> None:
        until = started_at + self._interval.wait_s
        if not self._host.get_network().connections:  # start the next round as soon as a peer connects
            with trio.move_on_at(until):  # may be in the past after a slow round or a system suspend
                await self._dialer.connection_made()
            return
        while (remaining_s := until - trio.current_time()) > 0:
            with trio.move_on_after(remaining_s):
                await self._dialer.connection_lost()
                self._interval.lost()
                until = min(until, started_at + self._interval.base_s)

    async def _advertise_tag(self) -> None:
        """Advertise the tag every five minutes, and to newly connected servers in between."""
        connected = await self._add_servers()
        if not connected:
            return
        now = trio.current_time()
        if now - self._provided_at >= PROVIDE_INTERVAL_S:
            if await self._dht.provide(self._key):
                self._provided_at, self._provided_to = now, connected
        elif new := connected - self._provided_to:
            notified = await self._dht.provide_to(
                bytes.fromhex(self._key), {connection.muxed_conn.peer_id for connection in new}
            )
            self._provided_to = connected - {conn for conn in new if conn.muxed_conn.peer_id not in notified}

    async def _add_servers(self) -> frozenset[INetConn]:
        """Add the connected servers to the routing table, which libp2p does not do on connect."""
        connected = self._servers()
        for connection in connected:
            await self._dht.add_peer(connection.muxed_conn.peer_id)  # ignores peers that are not servers
        return connected

    def _servers(self) -> frozenset[INetConn]:
        """Return the connections to possible DHT servers.

        Connections are tracked instead of peers, because a peer that reconnects may have lost its records. A root that
        is not a server is probably misconfigured, which is logged once.
        """
        servers: set[INetConn] = set()
        for peer, connections in self._host.get_network().connections.items():
            if speaks_dht(self._host, peer):
                servers.update(connections)
                continue
            self._dht.routing_table.remove_peer(peer)  # added by a query that preceded its identify message
            if self._dialer.is_root(str(peer)) and peer not in self._without_dht:
                self._without_dht.add(peer)
                log.info("root_without_dht", peer=str(peer), todo="set Kubo's Routing.Type to dhtserver")
        return frozenset(servers)

    async def find(self) -> list[tuple[str, Sequence[Multiaddr]]]:
        """Look up the other providers of the rendezvous tag.

        Returns:
            The peer ID and addresses of each provider, including those in the local store.
        """
        return await self._find(self._key)

    async def providers(self, digest: bytes) -> list[tuple[str, Sequence[Multiaddr]]]:
        """Look up the other providers of the block with this SHA-256 digest."""
        return await self._find(key_of_digest(digest))

    async def _find(self, hex_key: str, *, is_thorough: bool = True) -> list[tuple[str, Sequence[Multiaddr]]]:
        key = bytes.fromhex(hex_key)
        store = self._dht.provider_store
        peers = {provider.peer_id: provider.addrs for provider in store.get_providers(key)}

        async def query(peer: ID) -> None:
            providers, _ = await store._get_providers_from_peer_with_closers(peer, key)
            for provider in providers[:MAX_PROVIDERS]:
                peers.setdefault(provider.peer_id, provider.addrs)

        await self._query_closest(key, query, is_thorough=is_thorough)
        peers.pop(self._host.get_id(), None)
        # Responses are untrusted, and one invalid peer ID would abort the whole round.
        usable = [(peer, addresses) for peer, addresses in peers.items() if _is_peer_id(peer)]
        return [(str(peer), addresses) for peer, addresses in usable[:MAX_PROVIDERS]]

    async def _query_closest(
        self, key: bytes, query: Callable[[ID], Awaitable[None]], *, is_thorough: bool = True
    ) -> None:
        """Concurrently query the peers closest to a key, or only a sample of the closest known ones."""
        limit = trio.CapacityLimiter(MAX_CONCURRENT_QUERIES)

        async def query_with_timeout(peer: ID) -> None:
            async with limit:
                with trio.move_on_after(QUERY_TIMEOUT_S):
                    await query(peer)

        if is_thorough:
            nearest = await self._dht.peer_routing.find_closest_peers_network(key)
        else:
            known = self._dht.routing_table.find_local_closest_peers(key, MAX_CLOSER)
            nearest = random.sample(known, min(QUICK_LOOKUP_PEERS, len(known)))
        async with trio.open_nursery() as nursery:
            for peer in nearest:
                if peer != self._host.get_id():
                    nursery.start_soon(query_with_timeout, peer)

    async def provide(self, digest: bytes) -> bool:
        """Advertise the block with this SHA-256 digest. Return True if any server received the record."""
        return await self._dht.provide_nearby(bytes.fromhex(key_of_digest(digest)))

    async def keep_provided(
        self, provided: Provided, has: Callable[[Cid], Awaitable[bool]], *, interval_s: float
    ) -> None:
        """Advertise local content one CID at a time, and refresh it before it expires, until cancelled.

        Args:
            provided: the CIDs to advertise.
            has: checks whether a root block is still stored locally.
            interval_s: the delay between advertisements.
        """
        notified: frozenset[INetConn] = frozenset()
        while True:
            connected = self._servers()
            if not connected & notified:  # every server that had the records has left or reconnected
                provided.mark_all_due()
            notified = connected
            for removed in provided.pop_removed():
                self._dht.stop_providing(bytes.fromhex(key_of_digest(parse_cid(removed).digest)))
            cid = provided.next_due(now=trio.current_time()) if connected else None
            if cid is None:
                with trio.move_on_after(self._interval.base_s):
                    await provided.changed()
                continue
            if not await has(cid):
                provided.remove(cid)
                continue
            published = False
            with trio.move_on_after(ROUND_TIMEOUT_S):
                try:
                    published = await self.provide(parse_cid(cid).digest)
                except Exception as exc:  # noqa: BLE001 - supervision boundary: libp2p can raise anything
                    log.debug("provide_failed", cid=cid, fault=repr(exc))
            provided.mark_advertised(cid, published, now=trio.current_time())
            await provided.pause(interval_s if published else max(interval_s, self._interval.base_s))
