"""The trio sockets that feed a ``ByteCounter``. They have their own module so that a root need not import trio."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import AsyncIterator
from typing import Any, Final

import trio

from swarm.system.net.byte_counts import COUNTER, ByteCounter


@contextlib.asynccontextmanager
async def count_bytes(counter: ByteCounter | None) -> AsyncIterator[None]:
    """Count the traffic of the trio sockets that this task and its new children create. None stops the counting."""
    trio.socket.set_custom_socket_factory(_SocketFactory())
    token = COUNTER.set(counter)
    try:
        yield
    finally:
        COUNTER.reset(token)


class _SocketFactory(trio.abc.SocketFactory):
    def socket(self, family: int = socket.AF_INET, type: int = socket.SOCK_STREAM, proto: int = 0) -> Any:  # noqa: A002
        sock = trio.socket.from_stdlib_socket(socket.socket(family, type, proto))
        counter = COUNTER.get()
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
        self._counter.add(len(data), 0)
        return data

    async def send(self, data: bytes, flags: int = 0) -> int:
        size_bytes: int = await self._socket.send(data, flags)
        self._counter.add(0, size_bytes)
        return size_bytes
