"""A worker's connection to a root, beyond dialling it.

If the root's libp2p port cannot be reached, the connection passes through a WebSocket on the API's port. Once
connected, the worker asks the root which address it comes from, and keeps a reservation at the root's relay.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import structlog
import trio
from libp2p.abc import INetConn
from libp2p.host.basic_host import BasicHost
from libp2p.identity.identify.identify import ID as IDENTIFY_PROTOCOL
from libp2p.identity.identify.pb.identify_pb2 import Identify
from libp2p.utils.varint import read_varint_prefixed_bytes_limited
from multiaddr import Multiaddr

from swarm.errors import SwarmError
from swarm.peer.addresses import AddressRule, parse_address, parse_peer_id
from swarm.peer.config import OpenTunnel
from swarm.peer.dialer import Dialer
from swarm.peer.hole_punching import HolePuncher
from swarm.peer.patches.host import MAX_IDENTIFY_BYTES, get_swarm, is_tunnel
from swarm.peer.patches.relay import RESERVATION_S
from swarm.peer.patches.tcp import wrap_tunnel
from swarm.system.net.backoff import backoff
from swarm.system.net.interfaces import IpAddress

if TYPE_CHECKING:
    from trio_typing import TaskStatus

log = structlog.get_logger(__name__)

#: The timeout for the handshakes inside a WebSocket, and for each request to the root.
TIMEOUT_S: Final = 15.0
#: The backoff for a refused reservation.
RETRY_S: Final = 2.0
RENEW_S: Final = RESERVATION_S / 2


class Uplink:
    """The implementation of ``dialer.RootServices``.

    Args:
        host: the worker's host.
        nursery: runs the WebSockets.
        dialer: knows the roots' addresses.
        rule: receives the worker's address.
        open_tunnel: opens a WebSocket to a root, if there is an API.
        puncher: the worker's hole puncher, if it has one.
    """

    def __init__(
        self,
        host: BasicHost,
        nursery: trio.Nursery,
        *,
        dialer: Dialer,
        rule: AddressRule,
        open_tunnel: OpenTunnel | None,
        puncher: HolePuncher | None,
    ) -> None:
        self._host = host
        self._nursery = nursery
        self._dialer = dialer
        self._rule = rule
        self._open_tunnel = open_tunnel
        self._puncher = puncher

    async def connect_by_tunnel(self, root: str) -> None:
        """Try to connect to a root through its API."""
        if self._open_tunnel is not None:
            await self._nursery.start(self._hold_tunnel, self._open_tunnel, root)

    async def _hold_tunnel(self, open_tunnel: OpenTunnel, root: str, *, task_status: TaskStatus[None]) -> None:
        connection: INetConn | None = None
        try:
            async with open_tunnel(root) as stream:
                with trio.fail_after(TIMEOUT_S):
                    connection = await get_swarm(self._host).connect_over(wrap_tunnel(stream), parse_peer_id(root))
                log.info("root_met_by_websocket", peer=root)
                task_status.started()
                await connection.event_closed.wait()  # type: ignore[attr-defined]
        except Exception as exc:  # noqa: BLE001 - supervision boundary: libp2p can raise anything
            log.debug("tunnel_failed", peer=root, reason=str(exc) if isinstance(exc, SwarmError) else repr(exc))
        if connection is None:
            task_status.started()

    async def use_connection(self, connection: INetConn) -> None:
        """Learn this worker's address from a root, and renew the reservation until cancelled."""
        delays = backoff(RETRY_S, RENEW_S)
        while True:
            delay_s = next(delays)
            try:
                with trio.fail_after(TIMEOUT_S):
                    if await self._register(connection):
                        delay_s = RENEW_S
                        delays = backoff(RETRY_S, RENEW_S)
            except Exception as exc:  # noqa: BLE001 - supervision boundary: libp2p can raise anything
                log.debug("reservation_failed", peer=str(connection.muxed_conn.peer_id), reason=repr(exc))
            await trio.sleep(delay_s)

    async def _register(self, connection: INetConn) -> bool:
        root = connection.muxed_conn.peer_id
        observed = await self._ask_for_address(connection)
        self._rule.observe(observed, root=self._dialer.get_root_addresses(str(root)), is_tunnel=is_tunnel(connection))
        if self._puncher is None or not self._rule.public_ips:
            return True
        get_swarm(self._host).router_ip = self._rule.router_ip
        return await self._puncher.reserve(root)

    async def _ask_for_address(self, connection: INetConn) -> IpAddress | None:
        """Return the address that a root sees. 0.8.1 does not ask a peer again after it reconnects."""
        stream = await self._host.new_stream(connection.muxed_conn.peer_id, [IDENTIFY_PROTOCOL])
        try:
            message = Identify.FromString(await read_varint_prefixed_bytes_limited(stream, MAX_IDENTIFY_BYTES))
        finally:
            with trio.move_on_after(1, shield=True):  # type: ignore[call-arg]  # outdated stubs
                await stream.close()
        return parse_address(Multiaddr(message.observed_addr)).ip if message.observed_addr else None
