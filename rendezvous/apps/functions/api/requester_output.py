"""The endpoints for the output of calls that are running or have failed. A result has its own output."""

from __future__ import annotations

from aiohttp import web

from rendezvous.api.http.request import Call
from rendezvous.api.requester.content import DOWNLOAD_HEADERS
from rendezvous.api.resources import ApiServer
from rendezvous.apps.functions.services import FunctionServices
from rendezvous.errors import job_not_found
from swarm.content.transcripts import LiveOutput
from swarm.model import Refusal, RefusalCode


async def take_live_output(server: ApiServer, call: Call) -> LiveOutput | Refusal:
    """Take the new output of a job's running calls. It is collected only while you repeat this request."""
    owner = await server.ledger.read(lambda reader: reader.find_job_owner(call.path("id")), brief=True)
    if owner is None or call.identity.owner_filter not in (None, owner):
        return job_not_found(call.path("id"))
    return server.apps.get(FunctionServices).live_output.take(call.path("id"))


async def output_block(server: ApiServer, call: Call) -> web.Response | Refusal:
    """Download a block of a failed call's output. The task's report lists the blocks."""
    task = call.path("id")
    cid = call.path("cid")
    found = await server.ledger.read(lambda reader: reader.find_output_block(task, cid), brief=True)
    block = None
    if found is not None and call.identity.owner_filter in (None, found.owner):
        block = await server.inputs.read(cid, found)
    if block is None:
        return Refusal(RefusalCode.NOT_FOUND, f"the root has no block {cid} of the output of task {task}")
    return web.Response(body=block, content_type="application/vnd.ipld.raw", headers=DOWNLOAD_HEADERS)
