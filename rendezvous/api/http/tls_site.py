"""A port that takes both HTTPS and plain HTTP. Plain HTTP is served on loopback, and redirected from anywhere else."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl
from collections.abc import Callable
from http import HTTPStatus
from typing import Final
from urllib.parse import urlsplit

import attrs
import structlog
from aiohttp import web
from aiohttp.typedefs import Handler, Middleware

from rendezvous.api.http.envelope import error_response
from swarm.model import Refusal, RefusalCode
from swarm.protocol.root_proof import START_TLS
from swarm.system.net.plain_http import PLAIN_HTTP_VARIABLE, to_https
from swarm.system.net.urls import is_this_machine

log = structlog.get_logger()

#: The first byte that a TLS client sends. No HTTP method starts with it.
_HANDSHAKE: Final = b"\x16"
#: The time that a client has to send that byte. The event loop allows as long for the handshake.
_FIRST_BYTE_TIMEOUT_S: Final = 60.0
#: The pause after a failure to accept, as when the process is out of file descriptors.
_ACCEPT_RETRY_S: Final = 0.1
#: The port that a Host header without one implies. Unless it is the root's own, a proxy has forwarded the request.
_HTTP_PORT: Final = 80
_PROXY_CAUSE: Final = "a proxy forwarded plain HTTP, which this root takes only on loopback"
_PROXY_REMEDY: Final = (
    "if you trust the network between them, restart the root without --tls or --tls-cert, "
    f"after you run: export {PLAIN_HTTP_VARIABLE}=on"
)


@attrs.frozen(kw_only=True)
class TlsContexts:
    """The certificates of a root's ports."""

    #: The context for ``https://`` URLs, unless the root has none.
    https: ssl.SSLContext | None
    #: Returns the context for clients that reach a plain URL through a tunnel (see ``swarm.protocol.root_proof``).
    get_tunnelled: Callable[[], ssl.SSLContext]


class TlsSite(web.BaseSite):
    """A site on a bound socket, which it takes over. It starts TLS for the clients that begin with a handshake."""

    def __init__(self, runner: web.BaseRunner, listener: socket.socket, tls: TlsContexts, *, backlog: int) -> None:
        super().__init__(runner, backlog=backlog)
        self._tls = tls
        self._listener = listener
        self._tasks: set[asyncio.Task[None]] = set()

    @property
    def name(self) -> str:
        return str(self._listener.getsockname())

    async def start(self) -> None:
        """Start accepting connections."""
        await super().start()
        self._listener.setblocking(False)
        self._listener.listen(self._backlog)
        self._keep(asyncio.create_task(self._accept()))

    async def stop(self) -> None:
        """Stop accepting connections, and close those that have not reached the server."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        self._listener.close()
        await super().stop()

    def _keep(self, task: asyncio.Task[None]) -> None:
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _accept(self) -> None:
        while True:
            try:
                connection, _ = self._listener.accept()
            except BlockingIOError:
                await _wait_until_readable(self._listener)
            except OSError:
                await asyncio.sleep(_ACCEPT_RETRY_S)
            else:
                self._keep(asyncio.create_task(self._hand_over(connection)))
                await asyncio.sleep(0)

    async def _hand_over(self, connection: socket.socket) -> None:
        server = self._runner.server
        assert server is not None  # noqa: S101 -- the base class has checked it
        with contextlib.suppress(OSError), contextlib.ExitStack() as cleanup:  # the client left, or refused the root
            cleanup.enter_context(connection)
            connection.setblocking(False)
            async with asyncio.timeout(_FIRST_BYTE_TIMEOUT_S):
                await _wait_until_readable(connection)
            tls = self._choose_context(connection)
            cleanup.pop_all()
            await asyncio.get_running_loop().connect_accepted_socket(server, connection, ssl=tls)

    def _choose_context(self, connection: socket.socket) -> ssl.SSLContext | None:
        first_byte = connection.recv(1, socket.MSG_PEEK)
        if first_byte == START_TLS:
            connection.recv(1)
            return self._tls.get_tunnelled()
        return self._tls.https if first_byte == _HANDSHAKE else None


async def _wait_until_readable(sock: socket.socket) -> None:
    loop = asyncio.get_running_loop()
    readable = asyncio.Event()
    loop.add_reader(sock.fileno(), readable.set)
    try:
        await readable.wait()
    finally:
        loop.remove_reader(sock.fileno())


def require_https(root_url: str) -> Middleware:
    """Return a middleware that redirects plain requests, unless they stay on loopback or come from a proxy."""
    has_port_80 = urlsplit(root_url).port == _HTTP_PORT
    has_logged = False

    @web.middleware
    async def middleware(request: web.Request, handler: Handler) -> web.StreamResponse:
        nonlocal has_logged
        if request.secure:
            return await handler(request)
        try:
            url = to_https(f"http://{request.host}")
            parts = urlsplit(url)
        except ValueError:
            return error_response(Refusal(RefusalCode.BAD_REQUEST, "invalid Host header"))
        # Behind a tunnel, only the Host header shows that a request has left loopback.
        if is_this_machine(request.remote or "") and is_this_machine(parts.hostname or ""):
            return await handler(request)
        has_proxy_header = "Forwarded" in request.headers or "X-Forwarded-Proto" in request.headers
        if not has_proxy_header and (has_port_80 or parts.port != _HTTP_PORT):
            return _redirect(request, url)
        if not has_logged:
            has_logged = True
            log.warning("proxied_request_refused", reason=_PROXY_CAUSE, todo=_PROXY_REMEDY)
        return error_response(Refusal(RefusalCode.BAD_REQUEST, f"{_PROXY_CAUSE}; {_PROXY_REMEDY}"))

    return middleware


def _redirect(request: web.Request, url: str) -> web.Response:
    refusal = Refusal(RefusalCode.BAD_REQUEST, f"this root takes plain HTTP only on loopback; use {url}")
    response = error_response(refusal, headers={"Location": f"{url}{request.rel_url}"})
    response.set_status(HTTPStatus.TEMPORARY_REDIRECT)
    response.force_close()
    return response
