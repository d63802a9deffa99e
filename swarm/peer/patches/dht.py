"""Resource limits for py-libp2p's Kademlia DHT.

These patches limit the records that untrusted peers can store, the cost of their messages, and their request rate. They
also skip peers known not to be DHT servers.

0.8.1 also replies to ``ADD_PROVIDER``, which has no response. Kubo reuses its stream, and takes that reply for the
response to its next request. If that is ``PUT_VALUE``, the missing record crashes it, so the reply is dropped.
"""

from __future__ import annotations

import random
import time
from collections import Counter
from collections.abc import Iterable
from typing import Any, Final

import libp2p.kad_dht.common
import libp2p.kad_dht.kad_dht
import libp2p.kad_dht.peer_routing
import libp2p.kad_dht.provider_store
import libp2p.kad_dht.routing_table
import libp2p.kad_dht.value_store
import trio
from libp2p.abc import IHost, INetStream
from libp2p.custom_types import TProtocol
from libp2p.host.basic_host import BasicHost
from libp2p.io.exceptions import IncompleteReadError
from libp2p.kad_dht.kad_dht import DHTMode, KadDHT
from libp2p.kad_dht.pb.kademlia_pb2 import Message
from libp2p.kad_dht.peer_routing import PeerRouting
from libp2p.kad_dht.provider_store import ProviderRecord, ProviderStore
from libp2p.kad_dht.routing_table import KBucket
from libp2p.peer.id import ID
from libp2p.peer.peerinfo import PeerInfo
from libp2p.peer.peerstore import PeerStoreError
from libp2p.utils.varint import read_varint_prefixed_bytes_limited

from swarm.peer.rate_limit import PeerRateLimiter

#: Kubo's LAN DHT, so that the operator's Kubo can participate. 0.8.1 ignores ``KadDHT(protocol_prefix=…)``.
KAD_PROTOCOL: Final = "/ipfs/lan/kad/1.0.0"
#: By default only the first 20 providers are stored, so dead workers would fill a key for 48 hours.
MAX_PROVIDERS_PER_KEY: Final = 1000
#: Enough for all keys of a 20-peer swarm, or a share of a larger one's. Unbounded in 0.8.1.
MAX_PROVIDER_KEYS: Final = 8192
#: The total across all keys, at up to a few kB each. A peer can only register itself, but peer IDs cost nothing.
MAX_PROVIDER_RECORDS: Final = 32_768
#: The number and size of addresses stored per provider. 0.8.1 would store a whole 4 MiB message.
MAX_PROVIDER_ADDRESSES: Final = 16
MAX_ADDRESS_BYTES: Final = 128
#: Responses contain a random sample of providers, so that a 50-byte request yields at most 50 KiB.
MAX_PROVIDERS_SENT: Final = 100
#: Six missed refreshes at five-minute intervals. The default is 48 hours.
PROVIDER_TTL_S: Final = 1800
#: How long ``remove_departed`` keeps a new record. It is longer than a reconnect and a discovery round take.
DEPARTED_GRACE_S: Final = 60.0
#: The most values that untrusted peers can store. The swarm needs only one, the root record.
MAX_VALUES: Final = 64
#: A request holds a key and two signed records. Processing 4 MiB of addresses would take seconds.
MAX_REQUEST_BYTES: Final = 16 * 1024
#: Kubo responds with all providers of a key. This allows for a few thousand.
MAX_RESPONSE_BYTES: Final = 512 * 1024
#: Limits per response. Kademlia returns 20 closer peers, and a discovery round dials no more providers than this.
MAX_CLOSER: Final = 32
MAX_PROVIDERS_RECEIVED: Final = 256
#: Concurrent inbound streams. 0.8.1 allows 12 in total, which one idle peer can exhaust.
MAX_STREAMS: Final = 256
MAX_STREAMS_PER_PEER: Final = 8
#: The number of servers that receive a content advertisement, and the timeout for each.
PROVIDE_FANOUT: Final = 4
PROVIDE_TIMEOUT_S: Final = 10.0
#: An idle stream is closed after this long. Kubo opens a new one when needed.
IDLE_S: Final = 60.0
#: The rate limit per peer. A request costs 1 ms, and a busy worker sends about five per second.
REQUESTS_PER_S: Final = 20.0
REQUEST_BURST: Final = 100.0
#: The size limit for 0.8.1's table of provider rate limits, which never evicts recent entries.
MAX_RATE_LIMITS: Final = 4096


async def _read_request(stream: Any, _: int) -> bytes:
    """Read a request, enforcing the size limit, idle timeout and rate limit."""
    with trio.move_on_after(IDLE_S):
        request = await read_varint_prefixed_bytes_limited(stream, MAX_REQUEST_BYTES)
        if isinstance(stream, _InboundStream):
            stream.expects_response = Message.FromString(request).type != Message.MessageType.ADD_PROVIDER
            await trio.sleep(stream.limiter.take(stream.muxed_conn.peer_id, now=trio.current_time()))
        return request
    raise IncompleteReadError("the stream is idle", expected_bytes=1, received_bytes=0)


async def _read_response(stream: Any, _: int) -> bytes:
    """Read a response and truncate its peer lists.

    libp2p stores the addresses and verifies the signature of every listed peer before it selects any.
    """
    response = await read_varint_prefixed_bytes_limited(stream, MAX_RESPONSE_BYTES)
    message = Message.FromString(response)
    if len(message.closerPeers) <= MAX_CLOSER and len(message.providerPeers) <= MAX_PROVIDERS_RECEIVED:
        return response
    del message.closerPeers[MAX_CLOSER:]
    del message.providerPeers[MAX_PROVIDERS_RECEIVED:]
    return message.SerializeToString()


class _InboundStream:
    """An inbound stream that carries the rate limiter for its requests, and drops responses that are not expected."""

    def __init__(self, stream: INetStream, limiter: PeerRateLimiter) -> None:
        self._stream = stream
        self.limiter = limiter
        self.expects_response = True

    async def write(self, data: bytes) -> None:
        if self.expects_response:
            await self._stream.write(data)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)


class _Bucket(KBucket):
    async def _ping_peer(self, peer_id: ID) -> bool:
        """Trust the health checks of a connected peer. A full bucket pings for each peer that it turns away."""
        return bool(self.host.get_network().get_connections(peer_id)) or await super()._ping_peer(peer_id)


def _patch_modules() -> None:
    """Override the globals that 0.8.1 has no options for. They are read on use, so patching after import works."""
    kad: tuple[Any, ...] = (
        libp2p.kad_dht.common,
        libp2p.kad_dht.kad_dht,
        libp2p.kad_dht.peer_routing,
        libp2p.kad_dht.provider_store,
        libp2p.kad_dht.value_store,
    )
    for module in kad:
        module.PROTOCOL_ID = TProtocol(KAD_PROTOCOL)
    providers: Any = libp2p.kad_dht.provider_store
    providers.BUCKET_SIZE = MAX_PROVIDERS_PER_KEY
    providers.PROVIDER_RECORD_EXPIRATION_INTERVAL = PROVIDER_TTL_S
    # While its routing table is small, 0.8.1 starts each lookup from the whole peer store. It would dial every client
    # behind NAT, and twenty of those can displace the only server.
    routing: Any = libp2p.kad_dht.peer_routing
    routing.MIN_PEERS_THRESHOLD = 0
    table: Any = libp2p.kad_dht.routing_table
    table.KBucket = _Bucket
    server: Any = libp2p.kad_dht.kad_dht
    server.read_varint_prefixed_bytes_limited = _read_request
    clients: tuple[Any, ...] = (
        libp2p.kad_dht.peer_routing,
        libp2p.kad_dht.provider_store,
        libp2p.kad_dht.value_store,
    )
    for module in clients:
        module.read_varint_prefixed_bytes_limited = _read_response


_patch_modules()


def speaks_dht(host: IHost, peer: ID) -> bool:
    """Check whether a peer may be a DHT server. This is assumed until it has listed its protocols."""
    try:
        protocols = host.get_peerstore().get_protocols(peer)
    except PeerStoreError:
        return True
    return not protocols or KAD_PROTOCOL in protocols


class _Routing(PeerRouting):
    """Peer routing that queries only DHT servers."""

    async def _query_peer_for_closest(self, peer: ID, target_key: bytes) -> list[ID]:
        if not speaks_dht(self.host, peer):
            return []
        return await super()._query_peer_for_closest(peer, target_key)


class _Providers(ProviderStore):
    """A bounded store of local and remote provider records."""

    async def _republish_provider_records(self) -> None:
        """Do nothing. ``discovery`` republishes records gradually, whereas 0.8.1 would send them all at once."""

    async def _send_add_provider(self, peer_id: ID, key: bytes) -> bool:
        if not speaks_dht(self.host, peer_id):
            return False
        return await super()._send_add_provider(peer_id, key)

    async def _get_providers_from_peer_with_closers(self, peer_id: ID, key: bytes) -> tuple[list[PeerInfo], list[ID]]:
        if not speaks_dht(self.host, peer_id):
            return [], []
        return await super()._get_providers_from_peer_with_closers(peer_id, key)

    def add_provider(self, key: bytes, provider: PeerInfo) -> None:
        """Store a provider with a limited number of addresses, and mark its key as the newest."""
        addresses = [address for address in provider.addrs if len(address.to_bytes()) <= MAX_ADDRESS_BYTES]
        records: dict[str, ProviderRecord] = self.providers.pop(key, {})
        self.providers[key] = records
        super().add_provider(key, PeerInfo(provider.peer_id, addresses[:MAX_PROVIDER_ADDRESSES]))
        self.evict_excess()

    def get_providers(self, key: bytes) -> list[PeerInfo]:
        """Return a key's providers, or a random sample if there are too many."""
        providers = super().get_providers(key)
        return random.sample(providers, MAX_PROVIDERS_SENT) if len(providers) > MAX_PROVIDERS_SENT else providers

    def remove_departed(self, key: bytes) -> None:
        """Remove a key's disconnected providers. Use this only if they advertise it again when they reconnect."""
        records = self.providers.get(key, {})
        present = {self.local_peer_id, *self.host.get_connected_peers()}
        for name, record in list(records.items()):
            if record.peer_id not in present and time.time() - record.timestamp > DEPARTED_GRACE_S:
                del records[name]

    def evict_excess(self) -> None:
        """Evict the oldest keys until the store is within its limits, except those provided locally."""
        surplus_keys = len(self.providers) - MAX_PROVIDER_KEYS
        surplus = sum(map(len, self.providers.values())) - MAX_PROVIDER_RECORDS
        if surplus_keys <= 0 and surplus <= 0:
            return
        for key in list(self.providers):
            if surplus_keys <= 0 and surplus <= 0:
                break
            if key not in self.providing_keys:
                surplus -= len(self.providers.pop(key))
                surplus_keys -= 1


class HardenedDht(KadDHT):
    """A DHT node with resource limits.

    Args:
        pinned_keys: keys whose values are never evicted.
    """

    provider_store: _Providers

    def __init__(self, *args: Any, pinned_keys: frozenset[bytes] = frozenset(), **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.peer_routing = _Routing(self.host, self.routing_table)
        self.provider_store = _Providers(host=self.host, peer_routing=self.peer_routing)
        self._inbound_limiter = trio.CapacityLimiter(MAX_STREAMS)
        self._limiter = PeerRateLimiter(REQUESTS_PER_S, burst=REQUEST_BURST)
        self._streams: Counter[ID] = Counter()
        self._pinned_keys = pinned_keys

    async def add_peer(self, peer_id: ID, *, skip_server_mode_check: bool = False) -> bool:
        """Add a server to the routing table, even if it has no known address, like a root behind a proxy.

        0.8.1 adds any peer that sends a request, including clients.
        """
        return speaks_dht(self.host, peer_id) and await self.routing_table.add_peer(PeerInfo(peer_id, []))

    async def handle_stream(self, stream: INetStream) -> None:
        """Serve an inbound stream, subject to the per-peer stream limit."""
        peer = stream.muxed_conn.peer_id
        if self._streams[peer] >= MAX_STREAMS_PER_PEER:
            await stream.reset()
            return
        self._streams[peer] += 1
        try:
            await super().handle_stream(_InboundStream(stream, self._limiter))  # type: ignore[arg-type]
        finally:
            self._streams[peer] -= 1
            if not self._streams[peer]:
                del self._streams[peer]
            self._evict_excess()

    def _evict_excess(self) -> None:
        if len(self._provider_rate_limits) > MAX_RATE_LIMITS:
            self._provider_rate_limits.clear()
        values = self.value_store.store
        others = [key for key in values if key not in self._pinned_keys and key not in self.value_store.local_keys]
        for value_key in others[: max(0, len(others) - MAX_VALUES)]:
            del values[value_key]

    async def provide_nearby(self, key: bytes) -> bool:
        """Advertise a key to a few of the closest known servers. Return True if any received it.

        0.8.1 runs a full lookup and then notifies twenty servers. That costs 100 ms of CPU in a swarm of seven, too
        much for every result. A lookup still finds the record, on the closest servers or on this peer.
        """
        closest = self.routing_table.find_local_closest_peers(key, MAX_CLOSER)
        servers = [peer for peer in closest if peer != self.local_peer_id and speaks_dht(self.host, peer)]
        return bool(await self.provide_to(key, servers[:PROVIDE_FANOUT]))

    async def provide_to(self, key: bytes, peers: Iterable[ID]) -> set[ID]:
        """Send a provider record to these peers, and return those that received it."""
        self.provider_store.providing_keys.add(key)
        self.provider_store.add_provider(key, PeerInfo(self.local_peer_id, self.host.get_addrs()))
        notified: set[ID] = set()

        async def notify(peer: ID) -> None:
            with trio.move_on_after(PROVIDE_TIMEOUT_S):
                if await self.provider_store._send_add_provider(peer, key):
                    notified.add(peer)

        async with trio.open_nursery() as nursery:
            for peer in peers:
                nursery.start_soon(notify, peer)
        return notified

    def stop_providing(self, key: bytes) -> None:
        """Stop providing a key. Remote records are left to expire."""
        self.provider_store.providing_keys.discard(key)
        self.provider_store.providers.get(key, {}).pop(str(self.local_peer_id), None)


def build_dht(host: BasicHost, *, is_server: bool = True, pinned_keys: frozenset[bytes] = frozenset()) -> HardenedDht:
    """Create a host's DHT node.

    The default limit of two peers per public /24 is disabled, because it would hide a swarm within one data centre.

    Args:
        host: the libp2p host.
        is_server: accept queries. An unreachable server would cost every other peer a timeout.
        pinned_keys: keys whose values are never evicted.
    """
    return HardenedDht(
        host, DHTMode.SERVER if is_server else DHTMode.CLIENT, max_peers_per_subnet=0, pinned_keys=pinned_keys
    )
