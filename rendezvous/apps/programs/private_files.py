"""The routes with which added hosts fetch the program's files. For other hosts, they do not exist."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

import msgspec
from aiohttp import web

from rendezvous.api.http.auth import bearer
from rendezvous.api.http.request import Caller
from rendezvous.api.resources import ApiServer
from swarm.apps.programs.hosts.hub import Hub
from swarm.content.offered_files import ROUTE, Query
from swarm.protocol.inputs import sign_permit
from swarm.wire import encode

if TYPE_CHECKING:
    from swarm.apps.programs.hosts.file_server import FileServer


class FileRoutes:
    """The handlers. ``is_added`` returns whether a request has come over the link of an added host."""

    def __init__(self, server: ApiServer, hub: Hub, is_added: Callable[[web.Request], bool]) -> None:
        self._server: Final = server
        self._hub: Final = hub
        self._is_added: Final = is_added

    def add_to(self, app: web.Application) -> None:
        app.router.add_post(ROUTE, self._answer)
        app.router.add_get(ROUTE + "/{cid}", self._send_permit, allow_head=False)
        app.router.add_get(ROUTE + "/{cid}/{block}", self._send_block, allow_head=False)

    def _get_files(self, request: web.Request) -> FileServer:
        if self._hub.files is None or not self._is_added(request):
            raise web.HTTPNotFound
        return self._hub.files

    async def _answer(self, request: web.Request) -> web.Response:
        files = self._get_files(request)
        try:
            query = msgspec.msgpack.decode(await request.read(), type=Query)
        except msgspec.DecodeError:
            raise web.HTTPBadRequest from None
        return web.Response(body=msgspec.msgpack.encode(await asyncio.to_thread(files.answer, query)))

    async def _send_permit(self, request: web.Request) -> web.Response:
        """Let a host get a file's blocks from the others."""
        cid = request.match_info["cid"]
        caller = await self._server.keys.caller(bearer(request.headers.get("Authorization")))
        worker = caller.worker if isinstance(caller, Caller) else None
        if not self._get_files(request).has_content(cid) or worker is None:
            raise web.HTTPNotFound
        peer_id = await self._server.ledger.read(lambda reader: reader.worker_peer_id(worker), brief=True)
        permit = sign_permit(self._server.publisher.charter.seed, cid, peer_id or "", now=time.time())
        return web.Response(body=encode(permit))

    async def _send_block(self, request: web.Request) -> web.Response:
        block = await asyncio.to_thread(self._get_files(request).read_block, **request.match_info)
        if block is None:
            raise web.HTTPNotFound
        return web.Response(body=block)
