"""A byte stream to the root's peer, inside a WebSocket on the API's port."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio
from trio_websocket import ConnectionClosed, WebSocketConnection

from swarm.wire.network import MAX_TUNNEL_MESSAGE_BYTES
from swarm.worker.api.trust import RootTrust
from swarm.worker.api.websocket import close_websocket, open_websocket


class _Tunnel(trio.abc.Stream):
    """A stream whose reads return whole messages, whatever their size."""

    def __init__(self, socket: WebSocketConnection) -> None:
        self._socket = socket

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        try:
            for start in range(0, len(data), MAX_TUNNEL_MESSAGE_BYTES):
                await self._socket.send_message(bytes(data[start : start + MAX_TUNNEL_MESSAGE_BYTES]))
        except ConnectionClosed as exc:
            raise trio.BrokenResourceError("the WebSocket is closed") from exc

    async def wait_send_all_might_not_block(self) -> None:
        await trio.lowlevel.checkpoint()

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        try:
            message = await self._socket.get_message()
        except ConnectionClosed:
            return b""
        return message if isinstance(message, bytes) else b""

    async def aclose(self) -> None:
        await close_websocket(self._socket)


@asynccontextmanager
async def open_tunnel(url: str, api_key: str, *, trust: RootTrust) -> AsyncIterator[trio.abc.Stream]:
    """Open a stream to the peer of the root at this URL.

    Raises:
        ApiUnreachable: The WebSocket could not be opened.
        ApiError: The root rejected this worker.
    """
    async with open_websocket(url, "/v1/peer", api_key, trust=trust, max_bytes=MAX_TUNNEL_MESSAGE_BYTES) as socket:
        yield _Tunnel(socket)
