"""Plain HTTP to a server on this machine, where the client's CPU time is most of a request's cost.

httpx's own transport has a pool of connections that ``HttpClients`` does not need, and copies a body four times.
"""

from __future__ import annotations

import contextlib
import http.client
import socket
import ssl
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

import httpx

from swarm.system.process.portable import is_readable

Dial = Callable[[], socket.socket]

_READ_BYTES: Final = 8 * 1024 * 1024
_STREAMED_BYTES: Final = 64 * 1024
#: As in httpx. A server could close an older connection just when a request is sent.
_MAX_IDLE_S: Final = 5.0


class LoopbackTransport(httpx.BaseTransport):
    """One connection to one server, for one request at a time. The extension ``on_connect`` gets each new socket.

    Args:
        connect: Returns a connection that is ready for requests, given a function that opens a new one.
    """

    def __init__(self, connect: Callable[[Dial], socket.socket] = lambda dial: dial()) -> None:
        self._open_connection = connect
        self._socket: socket.socket | None = None
        self._body: _Body | None = None

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        head = _encode_head(request)
        with _converting_errors():
            connection = self._connect(request)
            connection.settimeout(request.extensions["timeout"]["read"])
            # A server may reject a body before it has all of it.
            with contextlib.suppress(ConnectionError, ssl.SSLEOFError):
                _send(connection, head, request.read())
            response = http.client.HTTPResponse(connection, method=request.method)
            try:
                response.begin()
                is_unsized = response.length is None and not response.chunked
                if is_unsized and "Content-Length" in response.headers:
                    raise http.client.HTTPException("the response has an invalid length")
                if is_unsized and not response.peek(1):
                    raise http.client.IncompleteRead(b"")  # it takes the end of the input for the end of the headers
            except BaseException:
                response.close()
                raise
        self._body = _Body(response, connection)
        headers = [(name.encode("latin-1"), value.encode("latin-1")) for name, value in response.getheaders()]
        return httpx.Response(response.status, headers=headers, stream=self._body)

    def close(self) -> None:
        if self._socket is not None:
            self._socket.close()
            self._socket = None

    def _connect(self, request: httpx.Request) -> socket.socket:
        is_reusable = self._body is not None and time.monotonic() < self._body.reusable_until
        self._body = None
        if self._socket is None or not is_reusable or is_readable(self._socket):
            self.close()
            self._socket = self._open_connection(partial(_dial, request))
        return self._socket


def _dial(request: httpx.Request) -> socket.socket:
    timeouts_s = request.extensions["timeout"]
    address = (request.url.host, request.url.port or http.client.HTTP_PORT)
    connection = socket.create_connection(address, timeouts_s["connect"])
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection.settimeout(timeouts_s["read"])
    request.extensions["on_connect"](connection)
    return connection


class _Body(httpx.SyncByteStream):
    """A response's body. Its connection can be used again only after all of it has been read."""

    def __init__(self, response: http.client.HTTPResponse, connection: socket.socket) -> None:
        self._connection: Final = connection
        self.reusable_until = 0.0
        self._response: Final = response

    def __iter__(self) -> Iterator[bytes]:
        response = self._response
        with _converting_errors():
            while piece := response.read(_READ_BYTES) if response.length else response.read1(_STREAMED_BYTES):
                yield piece
        if response.length:
            raise httpx.RemoteProtocolError("the server disconnected before the end of its response")
        if not response.will_close:
            self.reusable_until = time.monotonic() + _MAX_IDLE_S

    def close(self) -> None:
        self._response.close()
        if not self.reusable_until:
            with contextlib.suppress(OSError):
                self._connection.shutdown(socket.SHUT_RDWR)


def _encode_head(request: httpx.Request) -> bytes:
    lines = [b"%b %b HTTP/1.1" % (request.method.encode(), request.url.raw_path), *map(b": ".join, request.headers.raw)]
    if any(b"\r" in line or b"\n" in line for line in lines):
        raise httpx.LocalProtocolError("a header contains a line break")
    return b"\r\n".join([*lines, b"", b""])


def _send(connection: socket.socket, head: bytes, body: bytes) -> None:
    if len(body) <= _STREAMED_BYTES:  # the server then wakes only once
        connection.sendall(head + body)
        return
    connection.sendall(head)
    rest = memoryview(body)
    while rest:  # sendall would apply the timeout to the whole body
        rest = rest[connection.send(rest) :]


@contextlib.contextmanager
def _converting_errors() -> Iterator[None]:
    try:
        yield
    except http.client.HTTPException as exc:
        raise httpx.RemoteProtocolError("the server disconnected, or sent an invalid response") from exc
    except OSError as exc:
        raise httpx.NetworkError(str(exc)) from exc
