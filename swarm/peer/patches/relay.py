"""Fixes and resource limits for py-libp2p's circuit relay v2.

A circuit carries only the few messages that arrange a hole punch, so its limits are small. The classes register their
own stream handlers, because 0.8.1's services do nothing else.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Any, Final

import trio
from libp2p.abc import INetConn, INetStream
from libp2p.connection_types import ConnectionType
from libp2p.host.basic_host import BasicHost
from libp2p.network.connection.raw_connection import RawConnection
from libp2p.peer.id import ID
from libp2p.peer.peerinfo import PeerInfo
from libp2p.relay.circuit_v2.config import RelayConfig
from libp2p.relay.circuit_v2.pb.circuit_pb2 import HopMessage
from libp2p.relay.circuit_v2.protocol import PROTOCOL_ID, STOP_PROTOCOL_ID, CircuitV2Protocol
from libp2p.relay.circuit_v2.protocol_buffer import StatusCode
from libp2p.relay.circuit_v2.resources import RelayLimits
from libp2p.relay.circuit_v2.transport import CircuitV2Transport
from multiaddr import Multiaddr

from swarm.peer.patches.host import MAX_CONNECTIONS, get_swarm

CIRCUIT_S: Final = 30
#: A hole punch takes about 2 KiB.
CIRCUIT_BYTES: Final = 64 * 1024
MAX_CIRCUITS: Final = 64
MAX_CIRCUITS_PER_PEER: Final = 4
RESERVATION_S: Final = 3600


class _Untracked(dict[ID, Any]):
    """A table that stores nothing. 0.8.1 lists one circuit per peer, so ending one closes the peer's newest."""

    def __setitem__(self, peer: ID, streams: Any) -> None:
        pass


class Relay(CircuitV2Protocol):
    """A relay for the members of one swarm. 0.8.1 serves any peer.

    Args:
        host: the root's host.
        is_member: checks whether a peer ID belongs to an enrolled worker.
    """

    def __init__(self, host: BasicHost, is_member: Callable[[str], Awaitable[bool]]) -> None:
        limits = RelayLimits(
            duration=CIRCUIT_S,
            data=CIRCUIT_BYTES,
            max_circuit_conns=MAX_CIRCUITS,
            max_reservations=MAX_CONNECTIONS,
            reservation_ttl=RESERVATION_S,
        )
        super().__init__(host, limits, allow_hop=True)
        self._is_member = is_member
        self._active_relays = _Untracked()
        self._circuits: list[tuple[ID, ID]] = []
        host.set_stream_handler(PROTOCOL_ID, self._handle_hop_stream)

    async def _handle_reserve(self, stream: INetStream, msg: HopMessage) -> None:
        """Reserve for the sender. 0.8.1 reserves for whichever peer the message names."""
        if not await self._is_member(str(stream.muxed_conn.peer_id)):
            await self._send_status(stream, StatusCode.PERMISSION_DENIED, "not enrolled")
            return
        msg.ClearField("peer")
        await super()._handle_reserve(stream, msg)

    async def _handle_connect(self, stream: INetStream, msg: HopMessage) -> None:
        """Relay one circuit. 0.8.1 counts neither the total, nor a source's circuits, nor those that are opening."""
        circuit = (stream.muxed_conn.peer_id, ID(msg.peer.id))
        for peer in circuit:
            if not await self._is_member(str(peer)):
                await self._send_status(stream, StatusCode.PERMISSION_DENIED, "not enrolled")
                return
        counts = Counter(peer for other in self._circuits for peer in other)
        if len(self._circuits) >= MAX_CIRCUITS or any(counts[peer] >= MAX_CIRCUITS_PER_PEER for peer in circuit):
            await self._send_status(stream, StatusCode.RESOURCE_LIMIT_EXCEEDED, "too many circuits")
            return
        self._circuits.append(circuit)
        try:
            await super()._handle_connect(stream, msg)
        finally:
            self._circuits.remove(circuit)

    async def _relay_data(self, src_stream: INetStream, dst_stream: INetStream, *args: Any, **kwargs: Any) -> None:
        """Copy one direction, and then end the circuit. 0.8.1 keeps a silent circuit past its time limit."""
        with trio.move_on_after(self.limits.duration):
            await super()._relay_data(src_stream, dst_stream, *args, **kwargs)
        await src_stream.reset()
        await dst_stream.reset()


class RelayClient(CircuitV2Protocol):
    """A worker's end of circuits.

    Args:
        host: the worker's host.
        use_circuit: called with each circuit that another peer opens. The circuit is closed when it returns.
    """

    def __init__(self, host: BasicHost, use_circuit: Callable[[INetConn], Awaitable[None]]) -> None:
        super().__init__(host)
        self._swarm = get_swarm(host)
        self._use_circuit = use_circuit
        self._transport = CircuitV2Transport(host, self, RelayConfig())
        self._relays: set[ID] = set()
        host.set_stream_handler(STOP_PROTOCOL_ID, self._handle_stop_stream)

    async def reserve(self, relay: ID) -> bool:
        """Ask a connected relay to accept circuits to this peer. Return whether it agreed."""
        self._relays.add(relay)
        stream = await self.host.new_stream(relay, [PROTOCOL_ID])
        try:
            return await self._transport._make_reservation(stream, relay)
        finally:
            await stream.close()

    async def open_circuit(self, relay: ID, peer: ID) -> INetConn:
        """Connect to a peer through a relay. 0.8.1's ``dial`` ignores the pre-shared key."""
        address = Multiaddr(f"/p2p/{relay}/p2p-circuit/p2p/{peer}")
        raw = await self._transport._dial_via_circuit_addr(address, PeerInfo(peer, []))
        return await self._swarm.connect_over(raw, peer)

    async def _handle_stop_stream(self, stream: INetStream) -> None:
        """Accept a circuit from a relay with a reservation. 0.8.1 lets any peer act as a relay."""
        if stream.muxed_conn.peer_id in self._relays:
            await super()._handle_stop_stream(stream)
        await stream.reset()

    async def handle_incoming_connection(self, stream: INetStream, remote_peer_id: bytes) -> None:
        """Use a circuit until it is no longer needed. The host closes a stream once its handler returns."""
        address = Multiaddr(f"/p2p/{stream.muxed_conn.peer_id}/p2p-circuit")
        raw = RawConnection(stream, False, ConnectionType.RELAYED, [address])
        circuit = await self._swarm.accept_over(raw, address)
        try:
            await self._use_circuit(circuit)
        finally:
            await circuit.close()
