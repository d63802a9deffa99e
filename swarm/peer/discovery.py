"""The peer discovery loop: every 10 seconds, look up the swarm's rendezvous tag in the DHT and dial new peers.

``Rendezvous.run`` is the loop. Every round queries the network. libp2p's own lookup prefers the local store, so a
provider would see only itself for 48 hours. A round is cheap, because peers advertise the tag to every server that they
are connected to: it is enough to ask a root and one other server. A full Kademlia lookup runs only every five minutes,
to refresh the advertisement on the servers closest to the tag.

This module also publishes the root's URLs, and the content listed in ``provided``.

GossipSub's peer exchange is not used. In py-libp2p 0.8.1 it only informs peers that are being left, so sixteen peers
connected to one hub never discovered each other.
"""

from __future__ import annotations

import hashlib
import random
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Final

import structlog
import trio
from libp2p.abc import INetConn
from libp2p.host.basic_host import BasicHost
from libp2p.peer.id import ID
from multiaddr import Multiaddr

from swarm.errors import MalformedInput
from swarm.ipfs.cid import parse_cid
from swarm.model import Cid
from swarm.peer.addresses import parse_peer_id
from swarm.peer.dialer import Dialer
from swarm.peer.patches.dht import HardenedDht, speaks_dht
from swarm.peer.provided import Provided
from swarm.peer.root_record import RootLocation, RootRecord, key_of_root, latest_of
from swarm.wire.network import DHT

log = structlog.get_logger(__name__)

#: A provider record expires after 30 minutes, and is lost sooner if the node that holds it leaves.
PROVIDE_INTERVAL_S: Final = 300.0
#: The timeout for a whole round, including its dials. libp2p allows 30 s for a single lookup.
ROUND_TIMEOUT_S: Final = 45.0
#: Slow rounds overlap. At the default interval, they time out before this limit can delay the next one.
MAX_CONCURRENT_ROUNDS: Final = 5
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


async def _query_all(peers: Iterable[ID], query: Callable[[ID], Awaitable[None]]) -> None:
    limit = trio.CapacityLimiter(MAX_CONCURRENT_QUERIES)

    async def query_with_timeout(peer: ID) -> None:
        async with limit:
            with trio.move_on_after(QUERY_TIMEOUT_S):
                await query(peer)

    async with trio.open_nursery() as nursery:
        for peer in peers:
            nursery.start_soon(query_with_timeout, peer)


class Rendezvous:
    """A host's DHT-based discovery of peers, roots and content.

    Args:
        host: the libp2p host.
        dht: the host's DHT.
        dialer: dials the discovered peers.
        tag: the swarm's rendezvous tag.
        interval_s: the interval between rounds.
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
        self._key = bytes.fromhex(key_of_tag(tag))
        self._interval_s = interval_s
        self._refreshing = trio.Lock()
        self._provided_at = -PROVIDE_INTERVAL_S
        self._provided_to: frozenset[INetConn] = frozenset()
        self._provided_addresses: list[Multiaddr] = []
        self._last_error = ""
        self._without_dht: set[ID] = set()
        self._root_record = root_record
        self.successor: RootLocation | None = None
        self._published_record: RootRecord | None = None
        self._published_at = -PROVIDE_INTERVAL_S

    async def run(self) -> None:
        """Start a round at every interval, even if the previous one is still running, until cancelled."""
        slots = trio.Semaphore(MAX_CONCURRENT_ROUNDS)
        async with trio.open_nursery() as nursery:
            while True:
                await slots.acquire()
                nursery.start_soon(self._supervise_round, slots)
                await self._wait()

    async def _wait(self) -> None:
        """Wait for one interval. An isolated peer starts its next round as soon as it has a connection."""
        with trio.move_on_after(self._interval_s):
            if self._host.get_network().connections:
                await trio.sleep_forever()
            await self._dialer.connection_made()

    async def _supervise_round(self, slots: trio.Semaphore) -> None:
        try:
            with trio.move_on_after(ROUND_TIMEOUT_S):
                await self._round()
                self._last_error = ""
        except Exception as exc:  # noqa: BLE001 - supervision boundary: libp2p can raise anything
            if type(exc).__name__ != self._last_error:  # log a recurring error only once
                self._last_error = type(exc).__name__
                log.warning("dht_round_failed", fault=repr(exc))
        finally:
            slots.release()

    async def _round(self) -> None:
        self._dht.provider_store.remove_departed(self._key)
        await self._advertise_tag()
        servers = self._choose_servers()
        peers = await self._find(self._key, servers)
        log.debug("dht_round", servers=len(servers), providers=len(peers))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._refresh_records)
            await self._dialer.review_addresses(self._host, peers)
            if await self._dialer.dial_discovered(self._host, peers, found_by=DHT):
                await self._advertise_tag()

    def _choose_servers(self) -> list[ID]:
        """Choose a connected root, which knows every worker that reaches it, and one other connected server."""
        servers = {connection.muxed_conn.peer_id for connection in self._servers()}
        roots = {peer for peer in servers if self._dialer.is_root(str(peer))}
        return [random.choice(list(group)) for group in (roots, servers - roots) if group]  # noqa: S311 - not a secret

    async def _refresh_records(self) -> None:
        """Publish the root's URLs and the tag again when they are due. Each takes a full lookup."""
        if self._refreshing.locked() or not self._servers():
            return
        async with self._refreshing:
            await self._publish_root_record()
            now = trio.current_time()
            if now - self._provided_at >= PROVIDE_INTERVAL_S:
                self._provided_at = now
                self._provided_to = frozenset()  # if the lookup is slow, the next round advertises
                await self._find_closest(self._key)  # connects to the closest servers
                await self._advertise_tag()

    async def _publish_root_record(self) -> None:
        """Store the root's URLs on the closest DHT servers, unless a root with a later term has done so."""
        own, now = self._root_record(), trio.current_time()
        is_current = own == self._published_record and now - self._published_at < PROVIDE_INTERVAL_S
        if own is None or is_current:
            return
        latest = await self.find_root(own.key_id)
        if latest is not None and latest.term > own.term:
            self.successor = latest
        else:
            await self._dht.put_value(key_of_root(own.key_id), own.record())
        self._published_record, self._published_at = own, now

    async def find_root(self, key_id: str) -> RootLocation | None:
        """Look up the location of the root with this key. Return None if there is no valid record."""
        key = key_of_root(key_id).encode()
        store = self._dht.value_store
        records: list[bytes] = []

        async def query(peer: ID) -> None:
            record = await store._get_from_peer(peer, key)
            if isinstance(record, bytes):
                records.append(record)

        await _query_all(await self._find_closest(key), query)
        return latest_of(key_id, records)

    async def _advertise_tag(self) -> None:
        """Advertise the tag to the connected servers that do not have this peer's current addresses."""
        connected = await self._add_servers()
        if (addresses := self._host.get_addrs()) != self._provided_addresses:
            self._provided_addresses = addresses
            self._provided_to = frozenset()
        if new := connected - self._provided_to:
            notified = await self._dht.provide_to(self._key, {connection.muxed_conn.peer_id for connection in new})
            self._provided_to |= {connection for connection in new if connection.muxed_conn.peer_id in notified}
        self._provided_to &= self._servers()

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
        return await self._find(self._key, await self._find_closest(self._key))

    async def providers(self, digest: bytes) -> list[tuple[str, Sequence[Multiaddr]]]:
        """Look up the other providers of the block with this SHA-256 digest."""
        key = bytes.fromhex(key_of_digest(digest))
        return await self._find(key, await self._find_closest(key))

    async def _find(self, key: bytes, servers: Iterable[ID]) -> list[tuple[str, Sequence[Multiaddr]]]:
        store = self._dht.provider_store
        peers = {provider.peer_id: provider.addrs for provider in store.get_providers(key)}

        async def query(peer: ID) -> None:
            providers, _ = await store._get_providers_from_peer_with_closers(peer, key)
            for provider in providers[:MAX_PROVIDERS]:
                peers.setdefault(provider.peer_id, provider.addrs)

        await _query_all(servers, query)
        peers.pop(self._host.get_id(), None)
        # Responses are untrusted, and one invalid peer ID would abort the whole round.
        usable = [(peer, addresses) for peer, addresses in peers.items() if _is_peer_id(peer)]
        return [(str(peer), addresses) for peer, addresses in usable[:MAX_PROVIDERS]]

    async def _find_closest(self, key: bytes) -> list[ID]:
        """Run a full lookup of the other servers that are closest to a key."""
        await self._add_servers()
        closest = await self._dht.peer_routing.find_closest_peers_network(key)
        return [peer for peer in closest if peer != self._host.get_id()]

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
                with trio.move_on_after(self._interval_s):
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
            await provided.pause(interval_s if published else max(interval_s, self._interval_s))
