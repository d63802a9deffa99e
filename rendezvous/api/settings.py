"""The endpoints for the signed bootstrap settings: ``/settings``, and the handover to a restored root."""

from __future__ import annotations

from typing import Final

from rendezvous.api.http.request import Call, CustomResponse, Empty, Posted
from rendezvous.api.resources import ApiServer
from swarm.errors import MalformedInput, UntrustedSettings
from swarm.model import Refusal, RefusalCode
from swarm.protocol.signing import verify_settings
from swarm.wire import SignedSettings

#: Time for which clients may cache ``/settings``.
CACHE_S: Final = 30.0


async def settings(server: ApiServer, call: Call) -> CustomResponse[SignedSettings]:
    """Get the swarm's signed settings.

    The settings contain everything that a worker needs to join. The response has a ``signature`` field next to
    ``data``.
    """
    return CustomResponse(
        value=server.publisher.signed(), headers={"Cache-Control": f"public, max-age={CACHE_S:.0f}"}, enveloped=True
    )


async def successor(server: ApiServer, call: Posted[SignedSettings]) -> Empty | Refusal:
    """Notify an outdated root that a restored root has replaced it.

    Send the new root's signed settings. If they are signed with the same key and have a higher term, this root shuts
    down.
    """
    try:
        verified, _ = verify_settings(call.raw, key_id=server.publisher.key_id)
    except (MalformedInput, UntrustedSettings) as exc:
        return Refusal(RefusalCode.SIGNATURE_INVALID, str(exc))
    swarm, charter = verified.swarm, server.publisher.charter
    if swarm.network_id != charter.network_id or swarm.term <= charter.term:
        return Refusal(
            RefusalCode.WRONG_STATUS, "these settings are not from a more recently restored root of this swarm"
        )
    server.step_down(next(iter(swarm.doors), "an unknown URL"), term=swarm.term)
    return Empty()
