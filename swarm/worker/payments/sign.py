"""Signing of completion proofs for receipts."""

from __future__ import annotations

import sys
from typing import Final

import trio

from swarm.model import Address, Cid
from swarm.protocol.identity import Identity
from swarm.protocol.poll import CompletionProof, Grant
from swarm.protocol.receipts import sign_completion
from swarm.wire import Completion

#: The first signature imports this module, along with the elliptic curve libraries.
SLOW_IMPORT: Final = "eth_utils.address"


async def prove(
    grant: Grant, cid: Cid, *, identity: Identity, payout: Address, network_id: str
) -> CompletionProof | None:
    """Sign a task's completion.

    Args:
        grant: the task's grant.
        cid: the manifest's CID.
        identity: the worker's identity.
        payout: the payout address registered at enrolment.
        network_id: the swarm's network ID.

    Returns:
        The proof, or None if the grant has no generation, which means that the root does not support receipts.
    """
    generation = grant.task.generation
    if generation is None:
        return None
    unsigned = Completion(
        network=network_id,
        task=grant.task.id,
        generation=generation,
        result=cid,
        fence=grant.fence,
        worker=identity.address,
        payout=payout,
    )
    if SLOW_IMPORT not in sys.modules:  # the import takes 0.5 s; signing alone is too fast to need a thread
        await trio.to_thread.run_sync(sign_completion, identity.eth_key, unsigned)
    signed = sign_completion(identity.eth_key, unsigned)
    return CompletionProof(generation=generation, signature=signed.signature)
