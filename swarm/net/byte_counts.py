"""The count of the bytes that pass through a worker's sockets, whichever library or feature uses them.

The counter is a context variable, so several workers can share one event loop.
"""

from __future__ import annotations

import contextlib
import contextvars
import socket
from collections.abc import AsyncIterator, Callable
from typing import Any, Final

import attrs
import trio

__all__: list[str] = []


@attrs.define
class ByteCounter:
    """The totals of both directions. ``on_bytes`` gets the size of each transfer."""

    received_bytes: int = 0
    sent_bytes: int = 0
    on_bytes: Callable[[int], None] = lambda _: None


_counter: Final[contextvars.ContextVar[ByteCounter | None]] = contextvars.ContextVar("byte_counter", default=None)


@contextlib.asynccontextmanager
async def count_bytes(counter: ByteCounter | None) -> AsyncIterator[None]:
    """Count the traffic of the trio sockets that this task and its new children create. None stops the counting."""
    trio.socket.set_custom_socket_factory(_SocketFactory())
    token = _counter.set(counter)
    try:
        yield
    finally:
        _counter.reset(token)


def add_transfer(*, received_bytes: int = 0, sent_bytes: int = 0) -> None:
    """Count a transfer that did not use a trio socket. Call this from the event loop's thread."""
    if (counter := _counter.get()) is not None:
        _add(counter, received_bytes, sent_bytes)


def _add(counter: ByteCounter, received_bytes: int, sent_bytes: int) -> None:
    counter.received_bytes += received_bytes
    counter.sent_bytes += sent_bytes
    counter.on_bytes(received_bytes + sent_bytes)


class _SocketFactory(trio.abc.SocketFactory):
    def socket(self, family: int = socket.AF_INET, type: int = socket.SOCK_STREAM, proto: int = 0) -> Any:  # noqa: A002
        sock = trio.socket.from_stdlib_socket(socket.socket(family, type, proto))
        counter = _counter.get()
        if counter is None or family not in (socket.AF_INET, socket.AF_INET6):
            return sock
        return _CountedSocket(sock, counter)


class _CountedSocket:
    """A trio socket that counts what streams send and receive. It is a proxy, because trio's class is final."""

    def __init__(self, sock: trio.socket.SocketType, counter: ByteCounter) -> None:
        self._socket: Final = sock
        self._counter: Final = counter

    @property  # type: ignore[misc]
    def __class__(self) -> type:
        return trio.socket.SocketType  # trio's streams check this

    def __getattr__(self, name: str) -> Any:
        return getattr(self._socket, name)

    def __enter__(self) -> _CountedSocket:
        return self

    def __exit__(self, *_: object) -> None:
        self._socket.close()

    async def accept(self) -> tuple[_CountedSocket, Any]:
        sock, address = await self._socket.accept()
        return _CountedSocket(sock, self._counter), address

    async def recv(self, max_bytes: int, flags: int = 0) -> bytes:
        data: bytes = await self._socket.recv(max_bytes, flags)
        _add(self._counter, len(data), 0)
        return data

    async def send(self, data: bytes, flags: int = 0) -> int:
        size_bytes: int = await self._socket.send(data, flags)
        _add(self._counter, 0, size_bytes)
        return size_bytes
