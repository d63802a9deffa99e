"""Publication of the key that signs the worker's HTTP requests, if the swarm has a signing domain."""

from __future__ import annotations

from typing import Final

import structlog
import trio

from swarm.apps.crawler.web.signature import RequestSigner, signer_for
from swarm.errors import ApiError, ApiUnreachable
from swarm.protocol.identity import Identity
from swarm.wire import encode
from swarm.worker.api.client import ApiClient

#: The interval for renewing the proof that the key is in use. A proof is valid for a week.
PROOF_INTERVAL_S: Final = 86_400.0
#: The interval for retrying an unreachable root and checking for a changed domain.
CHECK_INTERVAL_S: Final = 5.0
#: The delay after a rejection, which may come from a root that has not been upgraded yet.
REJECTED_RETRY_S: Final = 600.0

log = structlog.get_logger()


def request_signer(identity: Identity, api: ApiClient) -> RequestSigner | None:
    """Return the current request signer, or None if the swarm does not sign requests."""
    swarm = api.member.settings.swarm
    if swarm.signature_agent is None:
        return None
    return signer_for(identity.peer_seed, swarm.signature_agent, swarm.signature_agent_form)


async def keep_published(identity: Identity, api: ApiClient) -> None:
    """Keep the public key registered with the root, where sites look it up, until cancelled."""
    published: tuple[RequestSigner | None, str] | None = None
    due = 0.0
    while True:
        signer = request_signer(identity, api)
        current = signer, api.member.api_key  # a new API key means that the root has lost the signing key too
        if signer is not None and (current != published or trio.current_time() >= due):
            delay_s = await _publish(api, signer)
            published, due = current, trio.current_time() + delay_s
        await trio.sleep(CHECK_INTERVAL_S)


async def _publish(api: ApiClient, signer: RequestSigner) -> float:
    """Send the key to the root, and return the delay before it should be sent again."""
    try:
        await api.call("PUT", "/v1/signing-key", body=encode(signer.prove()))
    except ApiUnreachable:
        return CHECK_INTERVAL_S
    except ApiError as exc:
        log.warning("signing_key_refused", agent=signer.agent, reason=str(exc))
        return exc.retry_after_s or REJECTED_RETRY_S
    log.info("signing_key_published", agent=signer.agent)
    return PROOF_INTERVAL_S
