"""Endpoints for a job's inputs."""

from __future__ import annotations

from aiohttp import web

from rendezvous.api.http.request import Call, Empty, Posted
from rendezvous.api.resources import ApiServer
from rendezvous.api.worker.inputs import BLOCK_TYPE
from rendezvous.errors import job_not_found
from swarm.ipfs.car import read_car
from swarm.ipfs.cid import LEAF_BYTES, MAX_BLOCK_BYTES, parse_cid
from swarm.model import Refusal, RefusalCode
from swarm.protocol.inputs import InputBlocks, MissingBlocks
from swarm.wire import MAX_CONTENTS_PER_CALL


async def upload_input(server: ApiServer, call: Call) -> Empty | Refusal:
    """Upload blocks of a job's input.

    The body is a CAR file. The input is a UnixFS file with raw leaves of up to 1 MiB. Send each node with or after the
    blocks that it links to. The input is complete once its root block has been accepted, and is kept until the job is
    deleted.
    """
    owner = await _find_owner(server, call)
    if isinstance(owner, Refusal):
        return owner
    return await server.inputs.add(call.path("id"), owner, call.path("cid"), read_car(call.raw)) or Empty()


async def upload_small_inputs(server: ApiServer, call: Call) -> Empty | Refusal:
    """Upload several inputs of one block each to a job.

    The body is a CAR file with up to 1,000 blocks, each of which is one input. A node may link only to other inputs
    of the job. Either all are accepted, or none.
    """
    owner = await _find_owner(server, call)
    if isinstance(owner, Refusal):
        return owner
    blocks = read_car(call.raw)
    if len(blocks) > MAX_CONTENTS_PER_CALL:
        return Refusal(RefusalCode.BAD_REQUEST, f"expected at most {MAX_CONTENTS_PER_CALL} blocks")
    return await server.inputs.add(call.path("id"), owner, None, blocks) or Empty()


async def reuse_input(server: ApiServer, call: Posted[InputBlocks]) -> MissingBlocks | Refusal:
    """Add leaves that you have already uploaded to a job's input.

    They may belong to any of your jobs. The response lists the leaves that you still have to upload. The request
    fails if the store has no room for them, or if they would exceed your storage limit.
    """
    owner = await _find_owner(server, call)
    if isinstance(owner, Refusal):
        return owner
    missing = await server.inputs.reuse(call.path("id"), owner, call.path("cid"), call.body.cids)
    if isinstance(missing, Refusal):
        return missing
    leaves = (call.body.missing_count + len(missing)) * call.body.leaf_bytes // LEAF_BYTES
    refusal = await server.inputs.check_limit(owner, leaves)
    refusal = refusal or await server.inputs.check_space(call.path("id"), leaves * LEAF_BYTES)
    return refusal or MissingBlocks(tuple(missing))


async def download_input(server: ApiServer, call: Call) -> web.Response | Refusal:
    """Download the root block of an input of your job.

    That is the whole input if it has at most 1 MiB.
    """
    owner = await _find_owner(server, call)
    if isinstance(owner, Refusal):
        return owner
    job = call.path("id")
    cid = call.path("cid")
    found = await server.ledger.read(lambda reader: reader.find_small_inputs(job, [cid], MAX_BLOCK_BYTES), brief=True)
    if cid not in found or (block := await server.inputs.read(cid, found[cid])) is None:
        return Refusal(RefusalCode.NOT_FOUND, f"job {job} has no input {cid}")
    return web.Response(body=block, content_type=BLOCK_TYPE, headers={"Cache-Control": "no-store"})


async def _find_owner(server: ApiServer, call: Call) -> str | Refusal:
    if "cid" in call.request.match_info:
        parse_cid(call.path("cid"))  # raises if it is invalid
    owner = await server.ledger.read(lambda reader: reader.find_job_owner(call.path("id")), brief=True)
    if owner is None or call.identity.owner_filter not in (None, owner):
        return job_not_found(call.path("id"))
    return owner
