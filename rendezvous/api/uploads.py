"""Endpoints that receive large bodies: parts of a request, and bundles of result blocks."""

from __future__ import annotations

from rendezvous.api.http.request import Call, Empty, Posted
from rendezvous.api.resources import ApiServer
from swarm.ipfs.bundle import read_bundle
from swarm.model import Refusal, RefusalCode
from swarm.wire.jobs import Reservation, ResultSize


async def upload_part(server: ApiServer, call: Call) -> Empty | Refusal:
    """Upload part of a request body that is too large for a reverse proxy.

    Choose a random ID and send the parts in order. Then send the actual request with an empty body and the header
    ``Swarm-Upload: ID``. An upload can be used once, and expires two minutes after its last part.
    """
    offset = call.queries["offset"]
    return server.uploads.append(call.identity.digest, call.path("id"), call.raw, offset=offset) or Empty()


async def upload_bundle(server: ApiServer, call: Call) -> Empty:
    """Upload the compressed blocks of results.

    The body is a bundle, as sent over a session. Each block is verified against its CID.
    """
    frames = read_bundle(call.raw)
    await server.store.put_frames(frames)
    server.metrics.count("swarm_uploaded_blocks_total", len(frames), via="bundle")
    return Empty()


async def reserve_space(server: ApiServer, call: Posted[ResultSize]) -> Reservation | Refusal:
    """Reserve space for a task's result before uploading it.

    After `store_full`, the task's job is paused. Keep the lease and the result, and ask again.
    """
    if (worker := call.identity.worker) is None:
        return Refusal(RefusalCode.FORBIDDEN, "this API key does not belong to a worker; enrol first")
    return await server.space.reserve(call.path("id"), worker.address, call.body.size_bytes)
