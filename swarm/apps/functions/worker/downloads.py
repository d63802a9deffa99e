"""A proxy on loopback that meters the downloads of uv, which can neither count nor limit them itself."""

from __future__ import annotations

import secrets
import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final
from urllib.parse import urlsplit

import h11
import trio

from swarm.system.net.counted_sockets import count_bytes
from swarm.system.net.proxy import find_proxy, proxy_of

#: The kernel receives about twice this on each connection before the proxy can count it.
BUFFER_BYTES: Final = 128 * 1024
#: With a limit, few connections and small reads keep each download from timing out.
LIMITED_DOWNLOADS: Final = 4
LIMITED_READ_BYTES: Final = 16 * 1024
CONNECT_TIMEOUT_S: Final = 30.0
_ERRORS: Final = (OSError, ValueError, h11.ProtocolError, trio.BrokenResourceError, trio.TooSlowError)


class DownloadProxy:
    """An HTTP proxy for one command. It uses the owner's own proxy, if there is one.

    Args:
        receive: Gets the size of each chunk, and returns when more may be read.
        is_limited: The owner limits the traffic.
        on_error: Gets each failure to connect.

    Attributes:
        error: The last failure to connect, which the command can report only as a failure of the proxy.
    """

    def __init__(
        self,
        receive: Callable[[int], Awaitable[None]],
        *,
        is_limited: bool,
        on_error: Callable[[str], None] = lambda _: None,
    ) -> None:
        self._on_error: Final = on_error
        self.error = ""
        self._receive: Final = receive
        self._is_limited: Final = is_limited
        #: The password keeps out the machine's other users.
        self._origin: Final = f"http://swarm:{secrets.token_hex(16)}@127.0.0.1"

    async def start(self, nursery: trio.Nursery) -> dict[str, str]:
        """Serve until the nursery is cancelled, and return the command's environment variables."""
        async with count_bytes(None):  # only the connections to servers leave this machine
            listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
        url = f"{self._origin}:{listeners[0].socket.getsockname()[1]}"
        nursery.start_soon(trio.serve_listeners, self._serve, listeners)
        variables = {"HTTP_PROXY": url, "HTTPS_PROXY": url, "ALL_PROXY": url, "NO_PROXY": ""}
        variables |= {name.lower(): value for name, value in variables.items()}
        if self._is_limited:
            variables["UV_CONCURRENT_DOWNLOADS"] = str(LIMITED_DOWNLOADS)
        return variables

    async def _serve(self, client: trio.SocketStream) -> None:
        with suppress(*_ERRORS):  # the command retries, or reports the lost connection
            http = h11.Connection(h11.SERVER)
            with trio.fail_after(CONNECT_TIMEOUT_S):
                while (request := http.next_event()) is h11.NEED_DATA:
                    http.receive_data(await client.receive_some())
            login = (b"proxy-authorization", str(proxy_of(self._origin).authorization).encode())
            if isinstance(request, h11.Request) and login in request.headers:
                await self._forward(request, client)

    async def _forward(self, request: h11.Request, client: trio.SocketStream) -> None:
        is_tunnel = request.method == b"CONNECT"
        target = request.target.decode()
        url = urlsplit(f"https://{target}" if is_tunnel else target)
        headers = [(name.decode(), value.decode()) for name, value in request.headers if not name.startswith(b"proxy-")]
        if not is_tunnel:  # only a connection's first request is rewritten
            headers.append(("Connection", "close"))
        if upstream := find_proxy(url.geturl()):
            proxy = proxy_of(upstream)
            headers += proxy.headers
            server = await self._connect(proxy.host, proxy.port)
        else:
            target = target.removeprefix(f"http://{url.netloc}")
            server = await self._connect(str(url.hostname), url.port or 80)
        async with server:
            if is_tunnel and not upstream:
                await client.send_all(b"HTTP/1.1 200 OK\r\n\r\n")
            else:
                forwarded = h11.Request(method=request.method, target=target, headers=headers)
                await server.send_all(h11.Connection(h11.CLIENT).send(forwarded))
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._download, server, client, nursery.cancel_scope)
                with suppress(*_ERRORS):
                    while (data := await client.receive_some()) and is_tunnel:
                        await server.send_all(data)
                nursery.cancel_scope.cancel()

    async def _connect(self, host: str, port: int) -> trio.SocketStream:
        try:
            with trio.fail_after(CONNECT_TIMEOUT_S):
                server = await trio.open_tcp_stream(host, port)
        except _ERRORS as exc:
            self.error = f"cannot connect to {host}:{port}: {str(exc) or 'timed out'}"
            self._on_error(self.error)
            raise
        if self._is_limited:
            server.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, BUFFER_BYTES)
        return server

    async def _download(self, server: trio.SocketStream, client: trio.SocketStream, scope: trio.CancelScope) -> None:
        with suppress(*_ERRORS):
            while data := await server.receive_some(LIMITED_READ_BYTES if self._is_limited else BUFFER_BYTES):
                await self._receive(len(data))
                await client.send_all(data)
        scope.cancel()
