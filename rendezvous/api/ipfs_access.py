"""The access rules of the root's IPFS RPC: workers upload, and every key reads by the rules of ``/v1/content``."""

from __future__ import annotations

from functools import partial

from aiohttp import web

from rendezvous.api.http.auth import bearer
from rendezvous.api.requester.content import read_blocks
from rendezvous.api.resources import ApiServer
from rendezvous.api.worker.ipfs_rpc import Authenticate, Identity, ReadBlock, add_ipfs_routes
from swarm.model import Cid, Refusal, Role


def serve_ipfs_rpc(
    app: web.Application, server: ApiServer, *, may_upload: Authenticate, identity: Identity = lambda: None
) -> None:
    """Add the IPFS RPC to an API server's application."""
    add_ipfs_routes(
        app,
        server.store,
        authenticate=may_upload,
        identity=identity,
        authorize_read=partial(_authorize_read, server),
        count_blocks=partial(server.metrics.count, "swarm_uploaded_blocks_total", via="ipfs"),
    )


async def _authorize_read(server: ApiServer, request: web.Request) -> ReadBlock | Refusal:
    caller = await server.keys.caller(bearer(request.headers.get("Authorization")))
    if isinstance(caller, Refusal):
        return server.charge_address(request) or caller
    # A worker's reads must not use up the rate limit of its polls.
    if caller.role is not Role.WORKER and (refusal := server.limiter.charge_key(caller.digest)):
        return refusal

    async def read(cid: Cid) -> bytes | None:
        blocks, _ = await read_blocks(server, caller.owner_filter, [cid])
        return blocks.get(cid)

    return read
