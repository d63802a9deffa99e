"""Fixes for py-libp2p's DCUtR, the protocol that arranges a hole punch over a circuit.

The exchange of addresses and its timing are the library's. The dials are not, because 0.8.1 dials every known address
of a peer, including private ones, up to nine times and always from its first listener, which may be loopback.
"""

from __future__ import annotations

import contextlib
from typing import Final

import structlog
import trio
from libp2p.abc import IRawConnection
from libp2p.host.basic_host import BasicHost
from libp2p.peer.id import ID
from libp2p.relay.circuit_v2.dcutr import PROTOCOL_ID, DCUtRProtocol
from multiaddr import Multiaddr

from swarm.errors import MalformedInput
from swarm.peer.addresses import AddressRule, PeerAddress, parse_address
from swarm.peer.patches.host import DIAL_ADDRESS_S, get_swarm
from swarm.peer.patches.tcp import open_tcp_connection
from swarm.system.net.interfaces import IpAddress, find_source_address, is_public

log = structlog.get_logger(__name__)

#: One IPv4 address, and a few IPv6 addresses.
MAX_ADDRESSES: Final = 4
MESSAGE_TIMEOUT_S: Final = 10
#: Some routers reject a packet that arrives before the hole is open, instead of dropping it.
MAX_REFUSALS: Final = 3
RETRY_S: Final = 0.3


class Dcutr(DCUtRProtocol):
    """Both roles of DCUtR.

    Args:
        host: the worker's host.
        rule: knows the public address of the worker's router.
    """

    def __init__(self, host: BasicHost, rule: AddressRule) -> None:
        super().__init__(host, read_timeout=MESSAGE_TIMEOUT_S, write_timeout=MESSAGE_TIMEOUT_S)
        self._swarm = get_swarm(host)
        self._rule = rule
        host.set_stream_handler(PROTOCOL_ID, self._handle_dcutr_stream)

    async def punch(self, peer: ID) -> None:
        """Start a hole punch over an existing circuit, and wait for its end."""
        try:
            await self.initiate_hole_punch(peer)
        finally:
            self.on_peer_disconnected(peer)  # 0.8.1 would allow only three attempts per peer

    async def _try_unilateral_upgrade(self, peer_id: ID) -> bool:
        """Do nothing. The dialer has already tried the peer's own addresses."""
        return False

    async def _get_observed_addrs(self) -> list[bytes]:
        """Return this peer's public addresses, assuming that its router keeps the number of the listening port."""
        addresses = []
        for ip in self._rule.public_ips[:MAX_ADDRESSES]:
            if (source := self._find_listener(ip)) is not None:
                addresses.append(Multiaddr(f"/ip{ip.version}/{ip}/tcp/{source.port}").to_bytes())
        return addresses

    def _find_listener(self, destination: IpAddress) -> PeerAddress | None:
        """Return the listener on the interface that leads to an address. No packet is sent."""
        source = find_source_address(destination)
        listeners = map(parse_address, self.host.get_transport_addrs())
        return next((listener for listener in listeners if listener.ip == source), None)

    async def _perform_hole_punch(self, peer_id: ID, addrs: list[Multiaddr], as_responder: bool = False) -> bool:
        self.host.get_peerstore().clear_addrs(peer_id)  # 0.8.1 has stored them, but they work only at this moment
        targets = []
        for address in addrs[:MAX_ADDRESSES]:
            with contextlib.suppress(MalformedInput):
                targets.append(parse_address(address))
        await self._dial_all(peer_id, targets, from_listener=True, as_responder=as_responder)
        if as_responder and not self._swarm.get_direct_connections(peer_id):
            # If the peer's router forwards the port, the punch has reached its listener, and both ends were responders.
            await self._dial_all(peer_id, targets, from_listener=False, as_responder=False)
        return bool(self._swarm.get_direct_connections(peer_id))

    async def _dial_all(self, peer: ID, targets: list[PeerAddress], *, from_listener: bool, as_responder: bool) -> None:
        """Dial the public addresses together, until one of them connects."""

        async def dial(target: PeerAddress, source: PeerAddress | None) -> None:
            try:
                raw = await _connect(target, source)
                if as_responder:
                    await self._swarm.accept_over(raw, Multiaddr(target.transport))
                else:
                    await self._swarm.connect_over(raw, peer)
            except Exception as exc:  # noqa: BLE001 - supervision boundary: the remote end is untrusted
                log.debug("dial_failed", peer=str(peer), address=target.transport, reason=repr(exc))
            else:
                nursery.cancel_scope.cancel()

        with trio.move_on_after(DIAL_ADDRESS_S):
            async with trio.open_nursery() as nursery:
                for target in targets:
                    if target.ip is None or not is_public(target.ip):
                        continue
                    if (listener := self._find_listener(target.ip)) is not None:
                        nursery.start_soon(dial, target, listener if from_listener else None)


async def _connect(target: PeerAddress, source: PeerAddress | None) -> IRawConnection:
    for _ in range(MAX_REFUSALS - 1):
        try:
            return await open_tcp_connection(target, source)
        except ConnectionRefusedError:
            await trio.sleep(RETRY_S)
    return await open_tcp_connection(target, source)
