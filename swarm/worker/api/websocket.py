"""WebSockets to the root, through a proxy if the environment names one.

This module works around several pitfalls of trio-websocket:

- The TLS handshake is completed first, because an untrusted certificate would hang the WebSocket handshake.
- A ping that arrives during the close raises ``LocalProtocolError``, which only means that the socket has closed.
- The socket is closed explicitly, because the library leaves it open after the server closes the WebSocket.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final
from urllib.parse import SplitResult, urlsplit

import trio
import trio_websocket
from trio_websocket import ConnectionClosed, ConnectionRejected, WebSocketConnection
from wsproto.utilities import LocalProtocolError

from swarm.client.http import parse_error_response
from swarm.errors import ApiError, ApiUnreachable
from swarm.model import RefusalCode
from swarm.protocol.versions import API_AGENT
from swarm.system.net.error_text import reason_of
from swarm.system.net.plain_http import is_plain_loopback
from swarm.system.net.proxy import find_proxy, proxy_of
from swarm.system.platform.sockets import set_tcp_cork
from swarm.worker.api.proxy import request_tunnel
from swarm.worker.api.trust import RootTrust

CONNECT_TIMEOUT_S: Final = 10.0
HANDSHAKE_TIMEOUT_S: Final = 10.0
CLOSE_TIMEOUT_S: Final = 2.0
#: The library's default of one stops pongs as soon as three messages are unread.
QUEUED_MESSAGES: Final = 64


@asynccontextmanager
async def open_websocket(
    url: str, path: str, api_key: str, *, trust: RootTrust, max_bytes: int
) -> AsyncIterator[WebSocketConnection]:
    """Open a WebSocket to a path of the root at ``url``. It is closed on exit.

    Raises:
        ApiUnreachable: The WebSocket could not be opened, or has failed.
        ApiError: The root rejected this worker.
    """
    parts = urlsplit(url)
    stream = await _connect(url, parts, trust)
    try:
        async with trio.open_nursery() as nursery:
            with trio.fail_after(HANDSHAKE_TIMEOUT_S):
                socket = await trio_websocket.wrap_client_stream(
                    nursery,
                    stream,
                    parts.netloc.rpartition("@")[2],
                    f"{parts.path}{path}",
                    extra_headers=[
                        (b"Authorization", f"Bearer {api_key}".encode()),
                        (b"User-Agent", API_AGENT.encode()),
                    ],
                    message_queue_size=QUEUED_MESSAGES,
                    max_message_size=max_bytes,
                    receive_buffer_size=None,
                )
            yield socket
            nursery.cancel_scope.cancel()
    except BaseExceptionGroup as exc:
        error = _translate_error(url, exc)
        if error is None:
            raise
        raise error from exc
    finally:
        await trio.aclose_forcefully(stream)


async def close_websocket(socket: WebSocketConnection) -> None:
    """Send a WebSocket close, and wait briefly for the reply."""
    with trio.move_on_after(CLOSE_TIMEOUT_S):
        await socket.aclose()


def hold_output(socket: WebSocketConnection, *, is_held: bool) -> None:
    """Hold small messages briefly, or send those that are held together. TLS is left alone."""
    stream = getattr(socket, "_stream", None)  # there is no public attribute for it
    if isinstance(stream, trio.SocketStream):
        set_tcp_cork(stream.socket, is_corked=is_held)


async def _connect(url: str, parts: SplitResult, trust: RootTrust) -> trio.SocketStream | trio.SSLStream:
    host, port = parts.hostname or "", parts.port or (443 if parts.scheme == "https" else 80)
    proxy = proxy_of(proxy_url) if (proxy_url := find_proxy(url)) else None
    stream: trio.SocketStream | trio.SSLStream | None = None
    try:
        with trio.fail_after(CONNECT_TIMEOUT_S):
            if is_plain_loopback(url):
                return await trust.connect_on_loopback(url)
            tcp = stream = await trio.open_tcp_stream(*((proxy.host, proxy.port) if proxy else (host, port)))
            if proxy is not None and not await request_tunnel(tcp, proxy, host, port):
                await trio.aclose_forcefully(tcp)
                raise NoWebSocket(url, "the proxy refused to open a tunnel")
            if parts.scheme == "https":
                stream = trio.SSLStream(tcp, trust.context, server_hostname=host, https_compatible=True)
                await stream.do_handshake()
            return stream
    except (OSError, trio.TooSlowError, trio.BrokenResourceError, UnicodeError) as exc:
        if stream is not None:
            await trio.aclose_forcefully(stream)
        raise ApiUnreachable(url, reason_of(exc)) from exc


def _translate_error(url: str, group: BaseExceptionGroup[BaseException]) -> ApiUnreachable | ApiError | None:
    """Convert a group of connection errors to one API error. Return None if it contains any other exception."""
    expected, rest = group.split(
        (ConnectionRejected, ConnectionClosed, trio.TooSlowError, trio_websocket.HandshakeError, LocalProtocolError)
    )
    if rest is not None or expected is None:
        return None
    first: BaseException = expected
    while isinstance(first, BaseExceptionGroup):
        first = first.exceptions[0]
    if isinstance(first, ConnectionRejected):
        error = parse_error_response(first.status_code, first.body)
        if error is not None and error.code != RefusalCode.BAD_REQUEST:  # the root's reply if a proxy drops Upgrade
            return error
        return NoWebSocket(url, f"the WebSocket handshake failed with HTTP {first.status_code}")
    return ApiUnreachable(url, reason_of(first))


class NoWebSocket(ApiUnreachable):
    """A proxy or other intermediary blocks WebSockets."""
