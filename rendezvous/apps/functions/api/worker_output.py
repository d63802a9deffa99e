"""The endpoints through which a worker sends the output of a call whose lease it holds."""

from __future__ import annotations

from typing import Final

from rendezvous.api.http.request import Call, Empty, Posted
from rendezvous.api.resources import ApiServer
from rendezvous.api.worker.inputs import NOT_A_WORKER
from rendezvous.apps.functions.services import FunctionServices
from rendezvous.ledger.jobs.inputs import RelayingCall
from swarm.content.manifest import MAX_OUTPUT_BLOCKS
from swarm.content.transcripts import NewOutput, OutputReceipt
from swarm.ipfs.cid import raw_cid
from swarm.model import Refusal, RefusalCode

#: Enough for three attempts whose output cannot be compressed.
MAX_BLOCKS_PER_TASK: Final = 3 * MAX_OUTPUT_BLOCKS


async def send_live_output(server: ApiServer, call: Posted[NewOutput]) -> OutputReceipt | Refusal:
    """Pass a running call's new output to its caller's terminal."""
    held = await _find_call(server, call, must_relay=not call.body.tail)
    if isinstance(held, Refusal):
        return held
    live_output = server.apps.get(FunctionServices).live_output
    if call.body.tail and call.identity.worker:
        live_output.tails[call.path("id"), call.identity.worker.address] = call.body.tail
        return OutputReceipt(is_accepted=True)
    return OutputReceipt(live_output.add(held.job, call.path("id"), call.body.pieces))


async def upload_output(server: ApiServer, call: Call) -> Empty | Refusal:
    """Upload a block of a call's output, before you report its failure. It is kept until the job is deleted."""
    held = await _find_call(server, call)
    if isinstance(held, Refusal):
        return held
    if held.block_count >= MAX_BLOCKS_PER_TASK:
        return Refusal(RefusalCode.BAD_REQUEST, f"this task already has {MAX_BLOCKS_PER_TASK} blocks of output")
    blocks = [(raw_cid(call.raw), call.raw)]
    return await server.inputs.add(held.job, held.owner, call.path("id"), blocks, is_output=True) or Empty()


async def _find_call(server: ApiServer, call: Call, *, must_relay: bool = True) -> RelayingCall | Refusal:
    worker = call.identity.worker
    if worker is None:
        return NOT_A_WORKER
    now = server.ledger.now()
    return await server.ledger.read(
        lambda reader: reader.find_relaying_call(worker, call.path("id"), now=now, must_relay=must_relay), brief=True
    )
