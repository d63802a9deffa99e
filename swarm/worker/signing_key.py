"""The key that this worker signs its requests to sites with, where the swarm has a domain to sign for."""

from __future__ import annotations

from typing import Final

import structlog
import trio

from swarm.api.client import DoorClient
from swarm.errors import DoorRefused, DoorUnreachable
from swarm.protocol.identity import Identity
from swarm.web.signature import RequestSigner, signer_for

__all__ = ["keep_published", "request_signer"]

#: How often it is proven anew that the key is in use, seconds; a proof holds for a week.
PROVE_EVERY_S: Final = 86_400.0
#: How soon a door that was away is told, and a domain that changed is noticed, seconds.
LOOK_EVERY_S: Final = 5.0
#: A root of the last release may be the one that answers, seconds.
REFUSED_AGAIN_S: Final = 600.0

log = structlog.get_logger()


def request_signer(identity: Identity, door: DoorClient) -> RequestSigner | None:
    """Who signs requests now; None where the swarm has them unsigned."""
    swarm = door.settings.swarm
    if swarm.signature_agent is None:
        return None
    return signer_for(identity.peer_seed, swarm.signature_agent, swarm.signature_agent_form)


async def keep_published(identity: Identity, door: DoorClient) -> None:
    """See to it that sites find our key, until cancelled."""
    told: tuple[RequestSigner | None, str] | None = None
    due = 0.0
    while True:
        signer = request_signer(identity, door)
        as_member = signer, door.api_key  # a root that forgot us, and gave us another key, has forgotten this one, too
        if signer is not None and (as_member != told or trio.current_time() >= due):
            again_s = await _tell(door, signer)
            told, due = as_member, trio.current_time() + again_s
        await trio.sleep(LOOK_EVERY_S)


async def _tell(door: DoorClient, signer: RequestSigner) -> float:
    """Tell the root our key. Returns: in how many seconds it should be told again."""
    try:
        await door.tell_signing_key(signer.prove())
    except DoorUnreachable:
        return LOOK_EVERY_S
    except DoorRefused as refused:
        log.warning("signing_key_refused", agent=signer.agent, reason=str(refused))
        return refused.retry_after_s or REFUSED_AGAIN_S
    log.info("signing_key_published", agent=signer.agent)
    return PROVE_EVERY_S
