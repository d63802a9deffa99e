"""TCP and TLS connections to addresses that the guard has checked, on trio or asyncio.

A connection uses its non-blocking socket directly, so a small response costs one pass through the event loop. The
layered streams of anyio and trio take several.
"""

from __future__ import annotations

import itertools
import os
import socket
import ssl
from collections.abc import Awaitable, Callable, Sequence
from ipaddress import ip_address
from typing import Final, TypeVar

import anyio
from anyio.abc import ByteStream

from swarm.content.capture import HostUnreachable, MissingAddressFamily, TaskFailed
from swarm.model import Reason
from swarm.system.net.byte_counts import add_transfer
from swarm.system.net.error_text import reason_of
from swarm.system.net.interfaces import lacks_family
from swarm.system.platform.sockets import disable_delayed_ack
from swarm.system.process.portable import CONNECTION_IN_PROGRESS

#: The head start of each address over the next one (RFC 8305 §5).
ATTEMPT_DELAY_S: Final = 0.25
#: The typical size of a server's TLS handshake, mostly certificates. The ``ssl`` module does not report it.
_HANDSHAKE_BYTES: Final = 4_500
_READ_BYTES: Final = 64 * 1024

_T = TypeVar("_T")


class Connection(ByteStream):
    """A connected socket, for one task at a time. Network and TLS errors are raised as ``OSError``."""

    def __init__(self, sock: socket.socket) -> None:
        self._socket = sock
        #: The bytes received outside ``receive``, until a reader has counted them.
        self.uncounted_bytes = 0

    async def start_tls(self, host: str, context: ssl.SSLContext) -> None:
        """Perform a TLS handshake and verify the certificate for ``host``."""
        self._socket = context.wrap_socket(self._socket, server_hostname=host, do_handshake_on_connect=False)
        await self._complete(anyio.wait_readable, self._socket.do_handshake)
        self.uncounted_bytes += _HANDSHAKE_BYTES
        add_transfer(received_bytes=_HANDSHAKE_BYTES)

    async def send(self, item: bytes) -> None:
        """Send all of ``item``."""
        unsent = memoryview(item)
        while unsent:
            unsent = unsent[await self._complete(anyio.wait_writable, self._socket.send, unsent) :]
        add_transfer(sent_bytes=len(item))
        # A server that uses Nagle's algorithm holds back the body until its headers are acknowledged. On a reused
        # connection, Linux delays that by 40 ms.
        disable_delayed_ack(self._socket)

    async def receive(self, max_bytes: int = _READ_BYTES) -> bytes:
        """Receive at least one byte, or raise ``anyio.EndOfStream``."""
        if not (isinstance(self._socket, ssl.SSLSocket) and self._socket.pending()):
            await anyio.wait_readable(self._socket)
        data = await self._complete(anyio.wait_readable, self._socket.recv, max_bytes)
        if not data:
            raise anyio.EndOfStream
        add_transfer(received_bytes=len(data))
        return data

    def is_idle(self) -> bool:
        """Return whether the connection is open and has no unread data. If not, it must be closed."""
        try:
            self._socket.recv(1)
        except OSError as exc:
            return isinstance(exc, BlockingIOError | ssl.SSLWantReadError)
        return False

    async def send_eof(self) -> None:
        """Close the sending side of a plain TCP connection."""
        self._socket.shutdown(socket.SHUT_WR)

    def close(self) -> None:
        """Close the socket without waiting for the server."""
        self._socket.close()

    async def aclose(self) -> None:
        """Call ``close``."""
        self.close()

    async def _complete(
        self, wait: Callable[[socket.socket], Awaitable[None]], operation: Callable[..., _T], *args: object
    ) -> _T:
        """Repeat a socket operation until it no longer blocks."""
        while True:
            try:
                return operation(*args)
            except BlockingIOError:
                pass
            except ssl.SSLWantReadError:
                wait = anyio.wait_readable
            except ssl.SSLWantWriteError:
                wait = anyio.wait_writable
            await wait(self._socket)


async def dial(addresses: Sequence[str], port: int, *, timeout_s: float) -> Connection:
    """Connect to the first address that responds, without another DNS lookup. The caller must close the connection.

    Raises:
        HostUnreachable: With reason ``connect``, if every address failed.
        TaskFailed: With reason ``timeout``.
    """
    with anyio.move_on_after(timeout_s):
        try:
            return await (_connect(addresses[0], port) if len(addresses) == 1 else _race(addresses, port))
        except HostUnreachable as exc:
            if addresses and all(lacks_family(ip_address(address)) for address in addresses):
                detail = (
                    f"{addresses[0]} needs IPv{ip_address(addresses[0]).version}, which this machine's network lacks"
                )
                raise MissingAddressFamily(Reason.CONNECT, detail, retryable=True) from exc
            raise
    raise TaskFailed(Reason.TIMEOUT, f"no connection to port {port} within {timeout_s:.0f} s")


async def _race(addresses: Sequence[str], port: int) -> Connection:
    """Start staggered connection attempts and return the first to succeed (Happy Eyeballs, RFC 8305)."""
    connections: list[Connection] = []
    errors: list[str] = []

    async def attempt(address: str, delay: anyio.CancelScope) -> None:
        try:
            connections.append(await _connect(address, port))
            attempts.cancel_scope.cancel()
        except HostUnreachable as exc:
            errors.append(exc.detail)
            delay.cancel()

    try:
        async with anyio.create_task_group() as attempts:
            for address in _interleave_families(addresses):
                with anyio.CancelScope() as delay:
                    attempts.start_soon(attempt, address, delay)
                    await anyio.sleep(ATTEMPT_DELAY_S)
        if not connections:
            raise HostUnreachable(Reason.CONNECT, "; ".join(errors) or "no address")
        return connections.pop(0)
    finally:
        for connection in connections:
            connection.close()


def _interleave_families(addresses: Sequence[str]) -> list[str]:
    families: dict[bool, list[str]] = {}
    for address in addresses:
        families.setdefault(":" in address, []).append(address)
    return [address for pair in itertools.zip_longest(*families.values()) for address in pair if address]


async def _connect(address: str, port: int) -> Connection:
    try:
        return Connection(await _open_socket(address, port))
    except OSError as exc:
        raise HostUnreachable(Reason.CONNECT, f"{address} port {port}: {reason_of(exc)}") from exc


async def _open_socket(address: str, port: int) -> socket.socket:
    sock = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_STREAM)
    try:
        sock.setblocking(False)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        error_code = sock.connect_ex((address, port))
        if error_code == CONNECTION_IN_PROGRESS:
            await anyio.wait_writable(sock)
            error_code = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        if error_code:
            raise OSError(error_code, os.strerror(error_code))
    except BaseException:
        sock.close()
        raise
    return sock
