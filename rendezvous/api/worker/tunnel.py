"""libp2p connections inside WebSockets, for workers that can reach only the API's port.

The handler copies bytes to and from a socket pair, whose other end belongs to the peer's thread. The bytes are an
ordinary libp2p connection, with its own encryption.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from typing import Final

from aiohttp import WSMsgType, web

from rendezvous.api.dispatch.sessions import CLOSE_GOING_AWAY, CLOSE_TIMEOUT_S, Session
from rendezvous.api.http.rate_limit import client_address
from rendezvous.api.http.request import Call
from rendezvous.api.resources import ApiServer
from rendezvous.api.worker.poll import HEARTBEAT_S, NO_DESCRIPTORS
from swarm.model import Refusal, RefusalCode
from swarm.wire.network import MAX_TUNNEL_MESSAGE_BYTES

#: A worker needs one, but its previous ones may not have timed out yet.
MAX_TUNNELS_PER_KEY: Final = 4


async def peer_tunnel(server: ApiServer, call: Call) -> web.StreamResponse | Refusal:
    """Open a WebSocket that carries a libp2p connection to the root's peer.

    Binary messages of up to 64 KiB form a byte stream in each direction. It is closed if the API key is revoked.
    """
    if server.accept_tunnel is None:
        return Refusal(RefusalCode.NOT_FOUND, "this root runs without peer-to-peer networking")
    # aiohttp rejects a message whose size equals the limit.
    websocket = web.WebSocketResponse(heartbeat=HEARTBEAT_S, compress=False, max_msg_size=MAX_TUNNEL_MESSAGE_BYTES + 1)
    if not websocket.can_prepare(call.request):
        return Refusal(RefusalCode.BAD_REQUEST, "this endpoint requires a WebSocket upgrade")
    if server.descriptors.is_used_by(call.request):
        return NO_DESCRIPTORS
    if server.tunnels.count(call.identity) >= MAX_TUNNELS_PER_KEY:
        return Refusal(RefusalCode.RATE_LIMITED, "this worker has too many peer connections", HEARTBEAT_S)
    session = Session(websocket, call.identity, call.request.transport)
    server.tunnels.add(session)
    try:
        await websocket.prepare(call.request)
        api_end, peer_end = socket.socketpair()
        with api_end:
            api_end.setblocking(False)
            server.accept_tunnel(peer_end, client_address(call.request, server.trusted_proxies))
            await _copy_until_closed(session, api_end)
    finally:
        server.tunnels.discard(session)
    return websocket


async def _copy_until_closed(session: Session, peer: socket.socket) -> None:
    """Copy in both directions until either end closes, or the session is told to."""
    tasks = [
        asyncio.create_task(_copy_to_peer(session.socket, peer)),
        asyncio.create_task(_copy_to_worker(peer, session.socket)),
        asyncio.create_task(session.push()),
    ]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
    with contextlib.suppress(TimeoutError, ConnectionError):
        async with asyncio.timeout(CLOSE_TIMEOUT_S):
            await session.socket.close(code=CLOSE_GOING_AWAY)


async def _copy_to_peer(websocket: web.WebSocketResponse, peer: socket.socket) -> None:
    loop = asyncio.get_running_loop()
    with contextlib.suppress(ConnectionError):
        async for message in websocket:
            if message.type is not WSMsgType.BINARY:
                return
            await loop.sock_sendall(peer, message.data)


async def _copy_to_worker(peer: socket.socket, websocket: web.WebSocketResponse) -> None:
    loop = asyncio.get_running_loop()
    with contextlib.suppress(ConnectionError):
        while data := await loop.sock_recv(peer, MAX_TUNNEL_MESSAGE_BYTES):
            await websocket.send_bytes(data)
