"""Fixes for py-libp2p's TCP transport, and raw connections over other byte streams."""

from __future__ import annotations

import socket
from typing import Any

import libp2p.transport.tcp.tcp
import trio
from libp2p.abc import IRawConnection
from libp2p.io.trio import TrioTCPStream
from libp2p.network.connection.raw_connection import RawConnection
from libp2p.security.pnet.psk_conn import PskConn
from libp2p.transport.tcp.tcp import TCP
from multiaddr import Multiaddr

from swarm.peer.addresses import PeerAddress, parse_address
from swarm.system.process.portable import list_port_sharing_options


class Tcp(TCP):
    """A transport that resolves names as other programs do. 0.8.1 queries DNS itself, and ignores the hosts file."""

    async def dial(self, maddr: Multiaddr) -> IRawConnection:
        return await open_tcp_connection(parse_address(maddr))


async def open_tcp_connection(target: PeerAddress, source: PeerAddress | None = None) -> IRawConnection:
    """Connect to an address. With ``source``, share that listener's port.

    0.8.1 leaks the socket of a dial from a listener's port if it is cancelled, as every failed hole punch is.

    Raises:
        OSError: the connection failed.
    """
    if source is None:
        return wrap_stream(await trio.open_tcp_stream(target.host, target.port), is_initiator=True)
    sock = trio.socket.socket(socket.AF_INET6 if ":" in source.host else socket.AF_INET)
    try:
        for option in list_port_sharing_options():
            sock.setsockopt(socket.SOL_SOCKET, option, 1)
        await sock.bind((source.host, source.port))
        await sock.connect((target.host, target.port))
    except BaseException:
        sock.close()
        raise
    return wrap_stream(trio.SocketStream(sock), is_initiator=True)


def wrap_stream(stream: trio.abc.Stream, *, is_initiator: bool) -> RawConnection:
    """Make a raw connection from a byte stream."""
    patched: Any = libp2p.transport.tcp.tcp  # ``overhead`` replaces the class
    return RawConnection(patched.TrioTCPStream(stream), is_initiator)


def wrap_tunnel(stream: trio.abc.Stream, *, client_ip: str | None = None) -> RawConnection:
    """Make a raw connection from the bytes of a WebSocket. The root passes the worker's address as ``client_ip``."""
    raw: Any = wrap_stream(stream, is_initiator=client_ip is None)
    raw._actual_addresses = [Multiaddr("/ip4/0.0.0.0/tcp/0/ws")]  # marks the connection's transport
    if client_ip is not None:
        raw.stream._cached_remote_address = (client_ip, 0)
    return raw  # type: ignore[no-any-return]


def _get_remote_address(self: TrioTCPStream) -> tuple[str, int] | None:
    """Return the other end's address. 0.8.1 returns None for IPv6."""
    if self._cached_remote_address is None and isinstance(self.stream, trio.SocketStream):
        try:
            ip, port, *_ = self.stream.socket.getpeername()
        except OSError:
            return None
        self._cached_remote_address = (ip.partition("%")[0], port)
    return self._cached_remote_address


def patch_tcp() -> None:
    """Apply the fixes that need no subclass. A private network's connection must report its transport too."""
    stream: Any = TrioTCPStream
    stream.get_remote_address = _get_remote_address
    private: Any = PskConn
    private.get_transport_addresses = lambda self: self._conn.get_transport_addresses()
    private.get_connection_type = lambda self: self._conn.get_connection_type()
