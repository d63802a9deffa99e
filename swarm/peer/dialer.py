"""Outbound connection management, and blocking of misbehaving peers.

Roots are redialled indefinitely, because libp2p never reconnects by itself. Peers from the DHT, mDNS and the known
peers file are dialled only while there are few connections, with exponential backoff. libp2p's own dials, such as those
for DHT lookups, follow the same rules through ``patches.host.Admission``.
"""

from __future__ import annotations

import contextlib
import random
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final, Protocol

import structlog
import trio
from libp2p.abc import INetConn, INetStream, INetwork, INotifee
from libp2p.host.basic_host import BasicHost
from libp2p.network.exceptions import SwarmException
from libp2p.peer.peerstore import PeerStoreError
from multiaddr import Multiaddr

from swarm.errors import MalformedInput
from swarm.peer.addresses import AddressRule, parse_address, parse_peer_id
from swarm.peer.backoff import PeerBackoff
from swarm.peer.known import KnownPeers
from swarm.peer.origins import Origins
from swarm.peer.patches.host import DIAL_ADDRESS_S, get_swarm
from swarm.peer.private_ips import MAX_PEERS, fetch_private_ips
from swarm.peer.reputation import MALFORMED, Reputation
from swarm.system.net.backoff import backoff
from swarm.system.process.logs import LineBudget
from swarm.wire.network import BOOTSTRAP, DHT, INBOUND, KNOWN, MDNS

log = structlog.get_logger(__name__)

#: Stop dialling at this many peers. GossipSub's mesh needs 6, and 16 works well in a swarm of 200.
TARGET_PEERS: Final = 16
ROOT_BACKOFF_S: Final = 1.0
#: Kept low because dialling a closed port is cheap, and a worker without a root receives no gossip.
ROOT_BACKOFF_MAX_S: Final = 10.0
#: The time that libp2p takes to clean up after a closed connection.
REDIAL_PAUSE_S: Final = 0.2
PEER_BACKOFF_S: Final = 10.0
PEER_BACKOFF_MAX_S: Final = 1800.0
MAX_ADDRESSES: Final = 8
#: The lifetime of an address in libp2p's peer store.
ADDRESS_TTL_S: Final = 600
#: The first saves come sooner, so that ``swarm doctor`` does not describe the previous run.
FIRST_SAVE_S: Final = 2.0
SAVE_INTERVAL_S: Final = 30.0
MAX_CONCURRENT_DIALS: Final = 8
#: The log rate limit per event. Peer IDs cost nothing to create, so an attacker could flood the log.
MAX_LOG_LINES: Final = 30
LOG_WINDOW_S: Final = 60.0


class RootServices(Protocol):
    """What a worker does for a root's connection besides dialling it. See ``uplink``."""

    async def connect_by_tunnel(self, root: str) -> None:
        """Try to connect to a root that could not be dialled."""

    async def use_connection(self, connection: INetConn) -> None:
        """Run for as long as a connection to a root is open."""


class Dialer(INotifee):
    """A host's dialer. It implements ``patches.host.Admission`` and observes the host's connections.

    Args:
        own_id: the local peer ID, which is never dialled.
        rule: the policy for which addresses may be dialled.
        reputation: tracks blocked peers.
        known: the recently seen peers.
        bootstrap: the roots' addresses, including ``/p2p/ID``.
        rng: the source of backoff jitter.

    Attributes:
        on_unreachable: called with each needed peer from the DHT that only a hole punch can reach.
        out_of_reach: the needed peers from the last DHT lookup that have no address which may be dialled or punched.
    """

    def __init__(
        self,
        own_id: str,
        *,
        rule: AddressRule,
        reputation: Reputation,
        known: KnownPeers,
        bootstrap: Iterable[str],
        rng: Callable[[], float] = random.random,
    ) -> None:
        self._own_id = own_id
        self._rule = rule
        self._reputation = reputation
        self._known = known
        self._rng = rng
        self._failures = PeerBackoff(PEER_BACKOFF_S, PEER_BACKOFF_MAX_S, rng=rng)
        self._roots: dict[str, list[Multiaddr]] = {}
        for address in bootstrap:
            self._add_root(address)
        self._changed = trio.Event()
        self._redial_requested = trio.Event()
        self._connected = trio.Event()
        self.on_unreachable: Callable[[str], None] = lambda _: None
        self.out_of_reach: frozenset[str] = frozenset()
        self._to_drop: list[str] = []
        #: The discovery method of each peer that is being dialled.
        self._dialling: dict[str, str] = {}
        self.origins: Final = Origins(self.is_root)
        self._blocked_log_budget = LineBudget(MAX_LOG_LINES, per_s=LOG_WINDOW_S, clock=trio.current_time)
        self._connected_log_budget = LineBudget(MAX_LOG_LINES, per_s=LOG_WINDOW_S, clock=trio.current_time)

    def _add_root(self, address: str) -> None:
        parsed = parse_address(address)
        if parsed.peer_id is None:
            raise MalformedInput(f"the root address has no peer ID: {address}")
        if parsed.peer_id == self._own_id:
            return
        self._rule.vouch(address)
        transports = self._roots.setdefault(parsed.peer_id, [])
        if (transport := Multiaddr(parsed.transport)) not in transports:
            transports.append(transport)

    def set_root(self, peer_id: str, addresses: Sequence[str]) -> None:
        """Add a root, or replace its addresses. It may have none that can be dialled.

        Raises:
            MalformedInput: an address is invalid.
        """
        self._roots[peer_id] = []
        for address in addresses:
            self._add_root(address)
        self.redial_roots()

    def get_root_addresses(self, peer_id: str) -> list[Multiaddr]:
        """Return a root's addresses from the swarm's settings."""
        return self._roots.get(peer_id, [])

    def is_root(self, peer_id: str) -> bool:
        """Check whether a peer is one of the bootstrap peers."""
        return peer_id in self._roots

    # Admission

    def is_blocked(self, peer_id: str) -> bool:
        return self._reputation.is_blocked(peer_id, now=trio.current_time())

    def dialable(self, peer_id: str, addresses: Sequence[Multiaddr]) -> list[Multiaddr]:
        """Return the addresses to try now: bootstrap addresses first, followed by other allowed ones."""
        if peer_id == self._own_id or self.is_blocked(peer_id):
            return []
        if self._failures.is_waiting(peer_id):
            return []
        candidates = dict.fromkeys([*map(str, self.get_root_addresses(peer_id)), *self._rule.select(addresses)])
        return [Multiaddr(address) for address in list(candidates)[:MAX_ADDRESSES]]

    def dialled(self, peer_id: str, *, answered: bool) -> None:
        """Record a dial, and update the peer's backoff. Roots have a shorter backoff, in ``_stay_connected``."""
        if peer_id in self._roots:
            return
        if answered:
            self._failures.record_success(peer_id)
            found_by = self._dialling.get(peer_id, DHT)  # libp2p itself dials only the peers that a lookup returns
            self.origins.record_dial(peer_id, found_by)
            if self._connected_log_budget.take() is not None:
                log.info("peer_met", peer=peer_id, found_by=found_by)
            return
        self._failures.record_failure(peer_id)

    def misbehaved(self, peer_id: str, what: str, points: float = MALFORMED) -> None:
        """Penalise a peer, and disconnect it if that gets it blocked."""
        if self._reputation.penalise(peer_id, points, now=trio.current_time()):
            held_back = self._blocked_log_budget.take()
            if held_back is not None:
                log.warning("peer_blocked", peer=peer_id, what=what, held_back=held_back)
            self._to_drop.append(peer_id)
            self._wake()

    # INotifee

    async def connected(self, network: INetwork, conn: INetConn) -> None:
        """Wake the discovery loop if it is waiting for a first connection."""
        self._connected.set()
        self._connected = trio.Event()

    async def disconnected(self, network: INetwork, conn: INetConn) -> None:
        """Forget how a peer was found."""
        if not network.get_connections(peer := conn.muxed_conn.peer_id):
            self.origins.forget(str(peer))
        self._wake()

    async def opened_stream(self, network: INetwork, stream: INetStream) -> None:
        pass

    async def closed_stream(self, network: INetwork, stream: INetStream) -> None:
        pass

    async def listen(self, network: INetwork, multiaddr: Multiaddr) -> None:
        pass

    async def listen_close(self, network: INetwork, multiaddr: Multiaddr) -> None:
        pass

    def redial_roots(self) -> None:
        """Redial disconnected roots now, skipping the backoff."""
        self._redial_requested.set()
        self._redial_requested = trio.Event()

    async def connection_made(self) -> None:
        """Wait until there is a new connection."""
        await self._connected.wait()

    def _wake(self) -> None:
        self._changed.set()
        self._changed = trio.Event()

    # Dialling

    async def dial(self, host: BasicHost, address: str, *, vouched: bool = False) -> bool:
        """Dial a single address.

        Args:
            host: the libp2p host.
            address: a TCP multiaddr, including ``/p2p/ID``.
            vouched: the address came from mDNS or a root, and may therefore be private.

        Returns:
            True if the peer is now connected.

        Raises:
            MalformedInput: the address is invalid.
        """
        parsed = parse_address(address)
        if parsed.peer_id is None:
            raise MalformedInput(f"cannot dial an address without a peer ID: {address}")
        if vouched:
            self._rule.vouch(address)
        return await self._dial_found(host, parsed.peer_id, [Multiaddr(parsed.transport)], found_by=BOOTSTRAP)

    async def dial_trusted(self, host: BasicHost, peer_id: str, addresses: Sequence[str]) -> bool:
        """Dial a peer at its current addresses, which may be private, regardless of earlier failures."""
        transports = []
        for address in addresses:
            with contextlib.suppress(MalformedInput):  # another transport, such as QUIC
                self._rule.vouch(address)
                transports.append(Multiaddr(parse_address(address).transport))
        self._failures.record_success(peer_id)
        host.get_peerstore().clear_addrs(parse_peer_id(peer_id))
        return await self._dial_found(host, peer_id, transports, found_by=BOOTSTRAP)

    async def _dial_found(
        self, host: BasicHost, peer_id: str, addresses: Sequence[Multiaddr], *, found_by: str
    ) -> bool:
        self._dialling[peer_id] = found_by
        try:
            return await self.dial_peer(host, peer_id, addresses)
        finally:
            self._dialling.pop(peer_id, None)

    async def dial_peer(self, host: BasicHost, peer_id: str, addresses: Sequence[Multiaddr]) -> bool:
        """Dial a peer at these addresses and any already known. Return True if it is now connected."""
        if peer_id == self._own_id:
            return False
        peer = parse_peer_id(peer_id)
        self.add_addresses(host, peer_id, addresses)
        try:
            await host.get_network().dial_peer(peer)
        except SwarmException as exc:
            log.debug("peer_not_dialled", peer=peer_id, reason=str(exc))
            return False
        return True

    def add_addresses(self, host: BasicHost, peer_id: str, addresses: Sequence[Multiaddr]) -> None:
        """Add addresses to the peer store temporarily. The dial policy is applied later, when dialling."""
        if addresses:
            host.get_peerstore().add_addrs(parse_peer_id(peer_id), list(addresses)[:MAX_ADDRESSES], ADDRESS_TTL_S)

    def should_dial(self, host: BasicHost, peer_id: str) -> bool:
        """Check whether a new connection to a peer is wanted."""
        if peer_id == self._own_id or peer_id in self._dialling or self.is_blocked(peer_id):
            return False
        connections = host.get_network().connections
        return len(connections) < TARGET_PEERS and not connections.get(parse_peer_id(peer_id))

    async def review_addresses(self, host: BasicHost, found: Sequence[tuple[str, Sequence[Multiaddr]]]) -> None:
        """Allow the private addresses in a DHT lookup that a root confirms, and update ``out_of_reach``."""
        needed = {peer_id: addresses for peer_id, addresses in found if self.should_dial(host, peer_id)}
        if self._rule.is_seen_privately:
            await self._ask_roots_to_vouch(host, needed)
        self.out_of_reach = frozenset(
            peer_id
            for peer_id, addresses in needed.items()
            if not (self.is_root(peer_id) or self._rule.select(addresses) or self._rule.needs_hole_punch(addresses))
        )

    async def _ask_roots_to_vouch(self, host: BasicHost, peers: Mapping[str, Sequence[Multiaddr]]) -> None:
        refused = {peer_id: self._rule.list_refused(addresses) for peer_id, addresses in peers.items()}
        candidates = [peer_id for peer_id in refused if refused[peer_id]]
        if not candidates:
            return
        chosen = random.sample(candidates, min(len(candidates), MAX_PEERS))
        for root in list(self._roots):
            if not get_swarm(host).get_direct_connections(parse_peer_id(root)):
                continue
            for peer_id, ip in (await fetch_private_ips(host, root, chosen)).items():
                for address in refused.get(peer_id, [])[:MAX_ADDRESSES]:
                    if address.ip == ip:
                        self._rule.vouch(address.transport)

    async def dial_discovered(
        self, host: BasicHost, found: Sequence[tuple[str, Sequence[Multiaddr]]], *, found_by: str
    ) -> int:
        """Concurrently dial discovered peers, unless they are connected, in backoff or not needed.

        Args:
            host: the libp2p host.
            found: peer IDs with their addresses.
            found_by: the discovery method: ``dht``, ``mdns`` or ``known``.

        Returns:
            The number of newly connected peers.
        """
        new_peers = 0
        limit = trio.CapacityLimiter(MAX_CONCURRENT_DIALS)

        async def connect(peer_id: str, addresses: Sequence[Multiaddr]) -> None:
            nonlocal new_peers
            async with limit:
                if not self.should_dial(host, peer_id):
                    return
                if await self._dial_found(host, peer_id, addresses, found_by=found_by):
                    new_peers += 1
                elif found_by == DHT and self._rule.needs_hole_punch(addresses):
                    self.on_unreachable(peer_id)

        async with trio.open_nursery() as nursery:
            for peer_id, addresses in found:
                self.origins.record_discovery(peer_id, found_by)
                nursery.start_soon(connect, peer_id, addresses)
        return new_peers

    async def dial_mdns_peer(self, host: BasicHost, addresses: Sequence[str]) -> None:
        """Dial one peer discovered by mDNS. Its addresses may be private."""
        peer_id = parse_address(addresses[0]).peer_id
        parsed = [candidate for address in addresses if (candidate := parse_address(address)).peer_id == peer_id]
        for address in parsed:
            self._rule.vouch(address.transport)
        if peer_id is not None:
            await self.dial_discovered(
                host, [(peer_id, [Multiaddr(address.transport) for address in parsed])], found_by=MDNS
            )

    async def run(self, host: BasicHost, *, uplink: RootServices | None = None) -> None:
        """Maintain connections and the known peers file until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._dial_known_peers, host)
            nursery.start_soon(self._drop_blocked, host)
            nursery.start_soon(self._save_known, host)
            started: set[str] = set()
            while True:
                for root in self._roots.keys() - started:
                    started.add(root)
                    nursery.start_soon(self._stay_connected, host, root, uplink)
                await self._redial_requested.wait()

    async def _stay_connected(self, host: BasicHost, root: str, uplink: RootServices | None) -> None:
        delays = backoff(ROOT_BACKOFF_S, ROOT_BACKOFF_MAX_S)
        while True:
            redial_requested = self._redial_requested
            connection = await self._connect_root(host, root, uplink)
            if connection is None:
                with trio.move_on_after(next(delays) * (0.75 + self._rng() / 2)):
                    await redial_requested.wait()
                continue
            delays = backoff(ROOT_BACKOFF_S, ROOT_BACKOFF_MAX_S)
            async with trio.open_nursery() as nursery:
                if uplink is not None:
                    nursery.start_soon(uplink.use_connection, connection)
                await connection.event_closed.wait()  # type: ignore[attr-defined]
                nursery.cancel_scope.cancel()
            await trio.sleep(REDIAL_PAUSE_S)

    async def _connect_root(self, host: BasicHost, root: str, uplink: RootServices | None) -> INetConn | None:
        """Dial a root. Try the tunnel once that has failed, or has taken longer than one address may."""
        swarm = get_swarm(host)
        peer = parse_peer_id(root)
        has_dialled = trio.Event()

        async def dial() -> None:
            await self.dial_peer(host, root, ())
            has_dialled.set()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(dial)
            with trio.move_on_after(DIAL_ADDRESS_S):
                await has_dialled.wait()
            if uplink is not None and not swarm.get_direct_connections(peer):
                await uplink.connect_by_tunnel(root)
            if swarm.get_direct_connections(peer):
                nursery.cancel_scope.cancel()
        return next(iter(swarm.get_direct_connections(peer)), None)

    async def _dial_known_peers(self, host: BasicHost) -> None:
        peers = []
        for peer in self._known:
            try:
                parse_peer_id(peer.id)
                transports = [parse_address(address).transport for address in peer.addrs]
            except MalformedInput as exc:  # the file may have been edited
                log.warning("known_peer_ignored", reason=str(exc))
                continue
            if peer.vouched:
                for transport in transports:
                    self._rule.vouch(transport)
            peers.append((peer.id, [Multiaddr(transport) for transport in transports]))
        await self.dial_discovered(host, peers, found_by=KNOWN)

    async def _drop_blocked(self, host: BasicHost) -> None:
        while True:
            changed = self._changed
            while self._to_drop:
                await host.get_network().close_peer(parse_peer_id(self._to_drop.pop()))
            await changed.wait()

    async def _save_known(self, host: BasicHost) -> None:
        for delay_s in backoff(FIRST_SAVE_S, SAVE_INTERVAL_S):
            await trio.sleep(delay_s)
            self.note_connected(host)
            await trio.to_thread.run_sync(self._known.save)

    def note_connected(self, host: BasicHost) -> None:
        """Add the connected peers to the known peers, with those of their addresses that may be dialled."""
        peerstore = host.get_peerstore()
        for peer in list(host.get_network().connections):
            if (peer_id := str(peer)) in self._roots:
                continue
            try:
                addresses = peerstore.addrs(peer)
            except PeerStoreError:
                continue
            allowed = tuple(self._rule.select(addresses))
            vouched = any(map(self._rule.is_vouched, allowed))
            found_by = next((method for method in self.origins.get(peer_id) if method != INBOUND), INBOUND)
            self._known.note(peer_id, allowed, vouched=vouched, found_by=found_by)

    def save(self, host: BasicHost) -> None:
        """Update the known peers file. This blocks briefly."""
        self.note_connected(host)
        self._known.save()
