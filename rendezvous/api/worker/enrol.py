"""``POST /v1/enrolments``: a new worker proves ownership of its two keys and receives an API key.

Checks run from cheapest to most expensive: admission, challenge, signatures (in a thread, as they are CPU-bound), then
the ledger. The ledger allows one use of a challenge per address and enforces each invite's use limit.
"""

from __future__ import annotations

import asyncio
import random
from typing import Final

import structlog

from rendezvous.api.bootstrap import RootIdentity
from rendezvous.api.http.auth import digest_of, new_key
from rendezvous.api.http.request import CustomResponse, Posted
from rendezvous.api.operator.workers import sync_trusted_workers
from rendezvous.api.resources import ApiServer
from rendezvous.ledger.models.admin_ops import Enrol
from rendezvous.ledger.models.base import WorkerRef
from swarm.model import Refusal, RefusalCode, Role
from swarm.protocol.local_proof import PROOF_PREFIX, is_valid_proof, list_secret_directories
from swarm.protocol.signing import TRUSTED_INVITE_PREFIX, check_enrolment, compute_digest
from swarm.wire import Enrolled, Enrolment

log = structlog.get_logger()

#: An enrolment that waits this long for its turn gets a retry delay, shortly before the worker's request times out.
MAX_WAIT_S: Final = 8.0
RETRY_AFTER_S: Final = 3.0

_NOT_INVITED: Final = Refusal(RefusalCode.INVITE_INVALID, "this swarm requires an invite: use its full join link")


async def enrol(server: ApiServer, call: Posted[Enrolment]) -> CustomResponse[Enrolled] | Refusal:
    """Enrol a worker and issue its API key.

    Sign the challenge from ``GET /settings`` with the worker's Ethereum key (EIP-712) and its libp2p key. The API key
    is returned only once.
    """
    # Serialize enrolments: if a worker times out and retries, the key from its last request must be the valid one.
    try:
        async with asyncio.timeout(MAX_WAIT_S):
            await server.enrolling.acquire()
    except TimeoutError:
        delay_s = RETRY_AFTER_S * random.uniform(0.5, 1.5)  # noqa: S311 -- jitter
        return Refusal(RefusalCode.RATE_LIMITED, "many workers are joining; retry shortly", round(delay_s, 2))
    try:
        return await _enrol(server, call)
    finally:
        server.enrolling.release()


async def _enrol(server: ApiServer, call: Posted[Enrolment]) -> CustomResponse[Enrolled] | Refusal:
    enrolment = call.body
    charter = server.publisher.charter
    if charter.admission == "invite" and enrolment.invite is None:
        return _NOT_INVITED
    if charter.admission == "allowlist" and enrolment.address not in charter.allowed:
        return Refusal(
            RefusalCode.FORBIDDEN,
            f"this swarm has an allowlist; ask the operator to add {enrolment.address}",
        )
    challenge_error = server.publisher.check_challenge(enrolment.challenge)
    if challenge_error is not None:
        return challenge_error
    signature_error = await asyncio.to_thread(
        check_enrolment, enrolment, network_id=charter.network_id, root_peer=server.publisher.key_id
    )
    if signature_error is not None:
        return Refusal(RefusalCode.SIGNATURE_INVALID, signature_error)
    if not int(enrolment.payout, 16):
        return Refusal(RefusalCode.BAD_REQUEST, "payout cannot be the zero address; use an address that you control")
    is_trusted = (enrolment.invite or "").startswith(TRUSTED_INVITE_PREFIX)
    is_local = await _is_local(enrolment, charter)
    invite = _select_invite(enrolment, charter, is_trusted=is_trusted, is_local=is_local)
    if isinstance(invite, Refusal):
        return invite
    ref = WorkerRef(enrolment.address, enrolment.instance)
    key = new_key(Role.WORKER)
    refusal: Refusal | None = await server.ledger.call(
        Enrol(
            challenge=enrolment.challenge,
            worker=ref,
            payout=enrolment.payout,
            peer_id=enrolment.peer_id,
            key_digest=digest_of(key),
            invite_digest=digest_of(invite) if invite is not None else None,
            is_trusted=is_trusted,
            is_local=is_local,
        )
    )
    if refusal is not None:
        return refusal
    server.keys.clear_cache()
    became_trusted = is_trusted or is_local
    if became_trusted:
        await sync_trusted_workers(server)
    worker = await server.fleet.get_or_load(ref, enrolment.payout)
    worker.payout = enrolment.payout
    worker.peer_id = enrolment.peer_id
    if enrolment.hello is not None:
        server.fleet.record_hello(worker, enrolment.hello)
    log.info(
        "worker_enrolled",
        worker=ref.address,
        instance=ref.instance,
        payout=enrolment.payout,
        became_trusted=became_trusted,
    )
    return CustomResponse(
        value=Enrolled(api_key=key, address=ref.address, payout=enrolment.payout, instance=ref.instance),
        status=201,
        headers={"Cache-Control": "no-store"},
    )


def _select_invite(
    enrolment: Enrolment, charter: RootIdentity, *, is_trusted: bool, is_local: bool
) -> str | Refusal | None:
    """Return the invite that the ledger must redeem, or None if the worker needs none."""
    if is_local or not (is_trusted or charter.admission == "invite"):
        return None
    if enrolment.invite is None or enrolment.invite.startswith(PROOF_PREFIX):
        return _NOT_INVITED
    return enrolment.invite


async def _is_local(enrolment: Enrolment, charter: RootIdentity) -> bool:
    """Return whether a worker has proved that it runs as the root's user."""
    proof = enrolment.invite
    if proof is None or not proof.startswith(PROOF_PREFIX):
        return False
    digest = compute_digest(enrolment, network_id=charter.network_id, root_peer=charter.key_id)
    return await asyncio.to_thread(lambda: is_valid_proof(proof, digest, charter.local_urls, list_secret_directories()))
