"""The endpoints through which a worker reads the inputs of a task whose lease it holds."""

from __future__ import annotations

import time
from typing import Final

from aiohttp import web

from rendezvous.api.http.request import Call
from rendezvous.api.resources import ApiServer
from rendezvous.ledger.jobs.inputs import StoredBlock
from swarm.model import Cid, Refusal, RefusalCode
from swarm.protocol.inputs import Permit, sign_permit

BLOCK_TYPE: Final = "application/vnd.ipld.raw"
NOT_A_WORKER: Final = Refusal(RefusalCode.FORBIDDEN, "this API key does not belong to a worker; enrol first")


async def input_permit(server: ApiServer, call: Call) -> Permit | Refusal:
    """Get permission to use an input of a task that you hold.

    Ask before you use a cached copy. Other workers serve the input to your peer until the permit expires.
    """
    worker = call.identity.worker
    if worker is None:
        return NOT_A_WORKER
    found = await _find_block(server, call, call.path("cid"))
    if isinstance(found, Refusal):
        return found
    peer_id = await server.ledger.read(lambda reader: reader.worker_peer_id(worker), brief=True)
    return sign_permit(server.publisher.charter.seed, call.path("cid"), peer_id or "", now=time.time())


async def input_block(server: ApiServer, call: Call) -> web.Response | Refusal:
    """Download a block of an input of a task that you hold."""
    cid = call.path("block")
    found = await _find_block(server, call, cid)
    if isinstance(found, Refusal):
        return found
    block = await server.inputs.read(cid, found)
    if block is None:
        return Refusal(RefusalCode.NOT_FOUND, f"the root has lost a block of {call.path('cid')}; upload it again")
    return web.Response(body=block, content_type=BLOCK_TYPE, headers={"Cache-Control": "no-store"})


async def _find_block(server: ApiServer, call: Call, cid: Cid) -> StoredBlock | Refusal:
    worker = call.identity.worker
    if worker is None:
        return NOT_A_WORKER
    now = server.ledger.now()
    return await server.ledger.read(
        lambda reader: reader.find_input_block(worker, call.path("id"), call.path("cid"), cid, now=now), brief=True
    )
