"""The ``Peer`` object and the supervision of its libp2p services.

``open_peer`` runs the host, gossip, DHT, mDNS, dialer and Bitswap. If libp2p crashes or the machine's addresses
change, a new node is started behind the same ``Peer``. The worker runs its peer in its own trio loop, and the root uses
a trio thread. This module contains no task logic.
"""

from __future__ import annotations

import contextlib
import functools
import socket
from collections.abc import AsyncIterator, Callable, Collection, Iterable, Sequence
from typing import TYPE_CHECKING, Final

import attrs
import structlog
import trio
from libp2p.crypto.ed25519 import create_new_key_pair
from libp2p.host.basic_host import BasicHost
from libp2p.peer.id import ID
from libp2p.tools.anyio_service import background_trio_service

from swarm.errors import ClosedError, ConfigurationError, MalformedInput
from swarm.ipfs.cid import parse_cid
from swarm.model import Cid
from swarm.peer.addresses import AddressRule, is_reachable, list_public_ips, networks_of, parse_address, parse_peer_id
from swarm.peer.bitswap import Bitswap
from swarm.peer.block_finder import Finder
from swarm.peer.block_server import GetBlock
from swarm.peer.config import PeerConfig
from swarm.peer.dialer import Dialer
from swarm.peer.discovery import Rendezvous
from swarm.peer.gossip import Gossip
from swarm.peer.hole_punching import HolePuncher
from swarm.peer.input_exchange import handle_permits, present_permit
from swarm.peer.input_source import InputSource, NoInputs
from swarm.peer.known import KnownPeers
from swarm.peer.listeners import Listeners
from swarm.peer.mdns import discover_by_mdns
from swarm.peer.patches.dht import build_dht
from swarm.peer.patches.host import build_host, get_swarm, hang_up, is_circuit, is_tunnel
from swarm.peer.patches.pubsub import HardenedGossipSub, HardenedPubsub, build_pubsub
from swarm.peer.patches.relay import Relay
from swarm.peer.patches.tcp import wrap_tunnel
from swarm.peer.private_ips import serve_private_ips
from swarm.peer.provided import Provided
from swarm.peer.reputation import UNWANTED, Reputation
from swarm.peer.root_record import RootLocation, RootRecord, key_of_root
from swarm.peer.uplink import Uplink
from swarm.protocol.inputs import Availability, Permit
from swarm.system.net.backoff import backoff
from swarm.system.process.exception_groups import leaf_exceptions, single_exception
from swarm.wire import MAX_GOSSIP_BYTES, Announcement
from swarm.wire.network import DIRECT, HOLE_PUNCH, WEBSOCKET

if TYPE_CHECKING:
    from trio_typing import TaskStatus  # installed with libp2p; its stubs shadow trio's

log = structlog.get_logger(__name__)

#: The backoff for restarting a crashed node.
RESTART_S: Final = 1.0
RESTART_MAX_S: Final = 60.0

#: The delay between root lookups, while connections to known peers are still being established.
LOOKUP_RETRY_S: Final = 0.5


async def _no_blocks(_: Cid) -> None:
    """Serve nothing. This is the default until ``serve_blocks`` is called."""


@attrs.frozen(kw_only=True)
class _Node:
    """One instance of the libp2p services, replaced after a crash."""

    host: BasicHost
    pubsub: HardenedPubsub
    router: HardenedGossipSub
    dialer: Dialer
    bitswap: Bitswap
    finder: Finder
    rendezvous: Rendezvous | None
    puncher: HolePuncher | None


class Peer:
    """The interface to the peer-to-peer network for workers and roots.

    Attributes:
        id: the local peer ID, in base58.
        announcements: the roots' announcements, in order. The oldest are dropped if the channel is full.
    """

    def __init__(self, config: PeerConfig) -> None:
        self._config = config
        self._key_pair = create_new_key_pair(config.seed)
        own_id = ID.from_pubkey(self._key_pair.public_key)
        self.id = str(own_id)
        self._gossip = Gossip(own_id, config.topic, config.roots)
        self._reputation = Reputation(exempt=config.roots)
        self._known = KnownPeers(config.known_peers)
        self._listeners = Listeners(config.listen)
        self._root_addresses: dict[str, Sequence[str]] = {}
        self._node: _Node | None = None
        #: A restarted node continues from this, because peers drop a message whose number they have seen.
        self._sequence = config.sequence_start
        self._started = trio.Event()
        self._stop = trio.Event()
        self._get_block: GetBlock = _no_blocks
        self._is_public: Callable[[Cid], bool] = lambda _: False
        self._inputs: InputSource = NoInputs()
        self._provided = Provided()
        self._root_record: RootRecord | None = None
        self.announcements: trio.MemoryReceiveChannel[Announcement] = self._gossip.announcements

    # State

    @property
    def addrs(self) -> tuple[str, ...]:
        """The local addresses, including ``/p2p/ID``. Empty while the node is restarting."""
        bound = self._node.host.get_transport_addrs() if self._node else ()
        return tuple(f"{address}/p2p/{self.id}" for address in bound)

    @property
    def mesh_size(self) -> int:
        """The number of peers in the gossip mesh."""
        return len(self._node.router.mesh.get(self._config.topic, ())) if self._node else 0

    @property
    def gaps(self) -> int:
        """The number of gaps in the announcements. An increase is a reason to poll."""
        return self._gossip.gaps

    @property
    def refused(self) -> int:
        """The number of gossip messages that failed validation."""
        return self._gossip.refused

    @property
    def blocked(self) -> frozenset[str]:
        """The peers that are temporarily blocked for misbehaving."""
        return self._reputation.blocked(now=trio.current_time())

    def peers(self) -> tuple[str, ...]:
        """Return the IDs of the connected peers."""
        return tuple(self.describe_transports())

    def list_workers(self) -> tuple[str, ...]:
        """Return the IDs of the connected peers, without the roots."""
        return tuple(peer for peer in self.peers() if peer not in self._reputation.exempt)

    def count_out_of_reach(self) -> int:
        """Count the discovered workers that are not dialled, because none of their addresses is allowed."""
        return len(self._node.dialer.out_of_reach.difference(self.peers())) if self._node else 0

    def describe_peers(self) -> dict[str, tuple[str, ...]]:
        """Return the ways in which each connected peer was found, starting with the one that led to the connection."""
        node = self._node
        return {peer: node.dialer.origins.get(peer) for peer in self.peers()} if node else {}

    def describe_transports(self) -> dict[str, str]:
        """Return how each peer is connected, as a constant of ``swarm.wire.network``."""
        node = self._node
        if node is None:
            return {}
        transports = {}
        for connection in node.host.get_network().get_connections():
            if is_circuit(connection):
                continue
            transport = WEBSOCKET if is_tunnel(connection) else DIRECT
            if node.puncher is not None and connection in node.puncher.punched:
                transport = HOLE_PUNCH
            transports[str(connection.muxed_conn.peer_id)] = transport
        return transports

    # Operations

    def set_roots(self, roots: frozenset[str]) -> None:
        """Replace the set of roots whose gossip is accepted. Poll responses list them."""
        self._gossip.set_roots(roots)
        self._reputation.exempt = roots

    def set_root_addresses(self, peer_id: str, addresses: Sequence[str]) -> None:
        """Stay connected to a root at these addresses, which replace its previous ones, or else through the tunnel.

        Raises:
            MalformedInput: an address is invalid.
        """
        parse_peer_id(peer_id)
        for address in addresses:
            parse_address(address)
        self._root_addresses[peer_id] = addresses
        if self._node is not None:
            self._node.dialer.set_root(peer_id, addresses)

    async def serve_tunnel(self, sock: socket.socket, client_ip: str) -> None:
        """Serve an inbound connection that a WebSocket carries, until it closes.

        Args:
            sock: one end of a socket pair. It is always closed.
            client_ip: the address of the WebSocket's client.
        """
        async with trio.SocketStream(trio.socket.from_stdlib_socket(sock)) as stream:
            try:
                raw = wrap_tunnel(stream, client_ip=client_ip)
                connection = await get_swarm(self._alive().host).accept_over(raw, raw.get_transport_addresses()[0])
            except Exception as exc:  # noqa: BLE001 - supervision boundary: the remote end is untrusted
                log.debug("tunnel_failed", client=client_ip, reason=repr(exc))
            else:
                await connection.event_closed.wait()  # type: ignore[attr-defined]

    async def publish(self, data: bytes) -> None:
        """Publish a message to the topic. Other peers relay it only if this peer is a root.

        Raises:
            MalformedInput: the message is too large.
            ClosedError: the peer is closed or restarting.
        """
        if len(data) > MAX_GOSSIP_BYTES:
            raise MalformedInput(
                f"the gossip message is {len(data)} bytes long; at most {MAX_GOSSIP_BYTES} are allowed"
            )
        await self._alive().pubsub.publish(self._config.topic, data)

    async def dial(self, address: str, *, vouched: bool = False) -> bool:
        """Connect to a peer. Return False if it does not respond or may not be dialled.

        Args:
            address: a TCP multiaddr, including ``/p2p/ID``.
            vouched: the address came from a trusted source, and may therefore be private.

        Raises:
            MalformedInput: the address is invalid.
            ClosedError: the peer is closed or restarting.
        """
        node = self._alive()
        return await node.dialer.dial(node.host, address, vouched=vouched)

    async def connect(self, peer_id: str, addresses: Sequence[str]) -> bool:
        """Connect to a trusted peer that is known to be running. Return True if it is now connected.

        Raises:
            ClosedError: the peer is closed or restarting.
        """
        node = self._alive()
        return peer_id in self.peers() or await node.dialer.dial_trusted(node.host, peer_id, addresses)

    def serve_blocks(self, get: GetBlock, *, is_public: Callable[[Cid], bool] = lambda _: True) -> None:
        """Serve the blocks that ``get`` returns to the roots, and the public ones to the peers in ``serve_to``."""
        self._get_block = get
        self._is_public = is_public

    def serve_inputs(self, inputs: InputSource) -> None:
        """Serve inputs to the peers that present a permit."""
        self._inputs = inputs

    async def present_permit(self, peer_id: str, permit: Permit) -> Availability:
        """Present a permit to a peer, and return what it has of that input.

        Raises:
            UnreachableError: the remote peer did not respond correctly.
            ClosedError: this peer is closed or restarting.
        """
        return await present_permit(self._alive().host, peer_id, permit)

    async def fetch_blocks(self, peer_id: str, cids: Collection[Cid], *, timeout_s: float) -> dict[Cid, bytes]:
        """Fetch blocks like ``fetch_block``, and return those that arrive in time."""
        return await self._alive().bitswap.fetch_blocks(peer_id, cids, timeout_s=timeout_s)

    async def fetch_block(self, peer_id: str, cid: Cid, *, timeout_s: float = 30.0) -> bytes:
        """Fetch one block from a peer, and verify it against its CID.

        Raises:
            UnreachableError: the remote peer timed out or does not serve the block.
            MalformedInput: the CID is invalid.
            ClosedError: this peer is closed or restarting.
        """
        return await self._alive().bitswap.fetch_block(peer_id, cid, timeout_s=timeout_s)

    async def fetch(self, peer_id: str, cid: Cid, *, max_bytes: int, timeout_s: float = 120.0) -> bytes:
        """Fetch a complete file from a peer, and verify each block against its CID.

        Raises:
            UnreachableError: the remote peer timed out or lacks a block.
            MalformedInput: the content exceeds ``max_bytes`` or is not a file.
            ClosedError: this peer is closed or restarting.
        """
        return await self._alive().bitswap.fetch(peer_id, cid, max_bytes=max_bytes, timeout_s=timeout_s)

    async def find_blocks(self, cids: Collection[Cid], *, timeout_s: float = 20.0) -> dict[Cid, bytes]:
        """Fetch as many of these blocks as possible from connected peers and DHT providers.

        Raises:
            MalformedInput: a CID is invalid.
            ClosedError: the peer is closed or restarting.
        """
        return await self._alive().finder.find(cids, timeout_s=timeout_s)

    async def provide(self, cid: Cid) -> bool:
        """Advertise content in the DHT by its root CID. Return True if any server received the record."""
        rendezvous = self._alive().rendezvous
        return rendezvous is not None and await rendezvous.provide(parse_cid(cid).digest)

    def keep_providing(self, cids: Iterable[Cid]) -> None:
        """Add CIDs to those advertised periodically in the DHT, which are limited to the newest 256.

        A CID is dropped once its block can no longer be read. This has no effect if the DHT is disabled.
        """
        for cid in cids:
            self._provided.add(cid)

    async def find_providers(self, cid: Cid) -> tuple[str, ...]:
        """Return the peers that provide a CID, for use with ``fetch``. There are none if the DHT is disabled.

        Raises:
            MalformedInput: the CID is invalid.
            ClosedError: the peer is closed or restarting.
        """
        node = self._alive()
        if node.rendezvous is None:
            return ()
        providers = await node.rendezvous.providers(parse_cid(cid).digest)
        for peer_id, addresses in providers:
            node.dialer.add_addresses(node.host, peer_id, addresses)
        return tuple(peer_id for peer_id, _ in providers)

    def publish_root_record(self, record: RootRecord) -> None:
        """Start publishing the root's URLs in the DHT. This requires the swarm's private key."""
        self._root_record = record

    @property
    def successor(self) -> RootLocation | None:
        """The location of a more recently restored root, if one was found in the DHT."""
        return self._node.rendezvous.successor if self._node is not None and self._node.rendezvous is not None else None

    async def find_root(self, key_id: str, *, timeout_s: float, dead_url: str = "") -> RootLocation | None:
        """Look up the location of the root with this key, retrying until the timeout.

        A record that lists only ``dead_url`` is ignored, because a restored root may be about to replace it.
        """
        with trio.move_on_after(timeout_s):
            while True:
                rendezvous = self._node.rendezvous if self._node is not None else None
                location = await rendezvous.find_root(key_id) if rendezvous is not None else None
                if location is not None and location.urls != (dead_url,):
                    return location
                await trio.sleep(LOOKUP_RETRY_S)
        return None

    async def _read_block(self, peer_id: str, cid: Cid) -> bytes | None:
        if peer_id in self._reputation.exempt or self._is_public(cid):
            return await self._get_block(cid)
        return None

    async def _has_block(self, cid: Cid) -> bool:
        return await self._get_block(cid) is not None

    def _may_fetch(self, peer_id: str) -> bool:
        config = self._config
        if config.psk is not None or config.serve_to == "any":
            return True
        return peer_id in config.serve_to or peer_id in self._reputation.exempt

    async def disconnect(self, peer_id: str) -> None:
        """Close all connections to a peer."""
        await self._alive().host.get_network().close_peer(parse_peer_id(peer_id))

    def _alive(self) -> _Node:
        if self._node is None:
            raise ClosedError("the peer is closed or restarting")
        return self._node

    # Lifecycle

    async def _run(self) -> None:
        """Run and restart the node until ``_stop`` is set. This is shielded, so that it always disconnects cleanly."""
        with trio.CancelScope(shield=True):
            delays = backoff(RESTART_S, RESTART_MAX_S)
            while not self._stop.is_set():
                started_at = trio.current_time()
                has_crashed = False
                try:
                    async with trio.open_nursery() as nursery:
                        await nursery.start(self._run_node)
                        self._started.set()
                except* (ConfigurationError, MalformedInput):
                    raise
                except* Exception as group:  # supervision boundary: libp2p can raise anything
                    if not self._started.is_set():
                        raise
                    log.error("peer_node_died", faults=[repr(exc) for exc in leaf_exceptions(group)])
                    has_crashed = True
                if not has_crashed:
                    continue
                if trio.current_time() - started_at > RESTART_MAX_S:
                    delays = backoff(RESTART_S, RESTART_MAX_S)
                with trio.move_on_after(next(delays)):
                    await self._stop.wait()

    async def _run_node(self, *, task_status: TaskStatus[None]) -> None:
        """Run one node until the peer is closed or the machine's addresses change."""
        config = self._config
        listen = self._listeners.addresses
        is_root_remote = config.is_root_remote or bool(list_public_ips(config.bootstrap))
        rule = AddressRule(networks_of(listen), listen=listen, is_root_local=not is_root_remote)
        dialer = Dialer(self.id, rule=rule, reputation=self._reputation, known=self._known, bootstrap=config.bootstrap)
        for root, addresses in self._root_addresses.items():
            dialer.set_root(root, addresses)
        host = build_host(self._key_pair, listen, psk=config.psk, admission=dialer)
        pubsub, router = build_pubsub(host, topic=config.topic, admission=dialer)
        pubsub.counter = self._sequence or pubsub.counter
        pubsub.set_topic_validator(config.topic, self._make_validator(dialer), is_async_validator=False)
        host.get_network().register_notifee(dialer)
        bitswap = Bitswap(
            host,
            may_have=self._may_fetch,
            get=self._read_block,
            misbehaved=dialer.misbehaved,
            inputs=lambda: self._inputs,
        )
        handle_permits(host, lambda: self._inputs)
        is_server = not is_root_remote or is_reachable(listen)
        pinned_keys = frozenset(key_of_root(root).encode() for root in config.roots)
        dht = build_dht(host, is_server=is_server, pinned_keys=pinned_keys) if config.dht else None
        async with contextlib.AsyncExitStack() as stack:
            await stack.enter_async_context(host.run(listen))
            bound = host.get_transport_addrs()
            if len(bound) != len(listen) and not self._started.is_set():
                raise ConfigurationError(f"could listen on only {len(bound)} of {len(listen)} addresses")
            self._listeners.bound = bound
            await stack.enter_async_context(background_trio_service(pubsub))
            await stack.enter_async_context(background_trio_service(router))
            rendezvous: Rendezvous | None = None
            if dht is not None:
                await stack.enter_async_context(background_trio_service(dht))
                rendezvous = Rendezvous(
                    host,
                    dht,
                    dialer,
                    tag=config.rendezvous_tag,
                    interval_s=config.dht_interval_s,
                    root_record=lambda: self._root_record,
                )
            await pubsub.wait_until_ready()
            subscription = await pubsub.subscribe(config.topic)
            self._node = _Node(
                host=host,
                pubsub=pubsub,
                router=router,
                dialer=dialer,
                bitswap=bitswap,
                finder=Finder(bitswap, connected=self.peers, providers=self.find_providers),
                rendezvous=rendezvous,
                puncher=self._set_up_relay(host, dialer, rule),
            )
            try:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._gossip.read, subscription)
                    self._start_services(self._node, rule, nursery)
                    task_status.started()
                    await self._stop.wait()
                    nursery.cancel_scope.cancel()
                dialer.save(host)
            finally:
                self._node = None
                self._sequence = pubsub.counter
                await hang_up(host)

    def _set_up_relay(self, host: BasicHost, dialer: Dialer, rule: AddressRule) -> HolePuncher | None:
        """Make a root a relay. On a worker that discovers peers, return the hole puncher that uses it."""
        if self._config.relay_for is not None:
            Relay(host, self._config.relay_for)
            serve_private_ips(host, self._config.relay_for)
            return None
        if not self._config.dht:
            return None
        puncher = HolePuncher(host, dialer, rule)
        dialer.on_unreachable = puncher.request
        return puncher

    def _start_services(self, node: _Node, rule: AddressRule, nursery: trio.Nursery) -> None:
        config = self._config
        uplink = Uplink(
            node.host, nursery, dialer=node.dialer, rule=rule, open_tunnel=config.open_tunnel, puncher=node.puncher
        )
        nursery.start_soon(functools.partial(node.dialer.run, node.host, uplink=uplink))
        nursery.start_soon(node.bitswap.run)
        nursery.start_soon(self._end_on_address_change, nursery.cancel_scope)
        if node.puncher is not None:
            nursery.start_soon(node.puncher.run)
        if node.rendezvous is not None:
            nursery.start_soon(node.rendezvous.run)
            self._provided.mark_all_due()  # a new node has advertised nothing yet
            keep_provided = functools.partial(node.rendezvous.keep_provided, interval_s=config.provide_interval_s)
            nursery.start_soon(keep_provided, self._provided, self._has_block)
        if config.mdns:
            nursery.start_soon(discover_by_mdns, node.host, node.dialer, config, self.addrs)

    async def _end_on_address_change(self, node_scope: trio.CancelScope) -> None:
        """End the node. Its successor listens on the new addresses, announces them and dials the known peers."""
        await self._listeners.wait_for_change()
        log.info("peer_addresses_changed", addrs=[str(address) for address in self._listeners.addresses])
        node_scope.cancel()

    def _make_validator(self, dialer: Dialer) -> Callable[..., bool]:
        def validate(forwarder: ID, message: object) -> bool:
            if self._gossip.validate(forwarder, message):  # type: ignore[arg-type]
                return True
            dialer.misbehaved(str(forwarder), "unwanted gossip", UNWANTED)
            return False

        return validate

    def close(self) -> None:
        """Request shutdown. ``open_peer`` waits for it to complete."""
        self._stop.set()


@contextlib.asynccontextmanager
async def open_peer(config: PeerConfig) -> AsyncIterator[Peer]:
    """Run a peer for the duration of the context.

    All sockets, tasks and threads are closed on exit, even after cancellation. This usually takes 0.3 s.

    Raises:
        ConfigurationError: the configuration is invalid, or an address cannot be bound.
    """
    peer = Peer(config)
    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(peer._run)  # a cancelled ``start`` would wait forever for the shielded task
            try:
                await peer._started.wait()
                yield peer
            finally:
                peer.close()
    except BaseExceptionGroup as group:
        # The nursery is an implementation detail, so unwrap a single exception.
        error = single_exception(group)
        if error is None:
            raise
        raise error from None
    finally:
        peer._gossip.close()
