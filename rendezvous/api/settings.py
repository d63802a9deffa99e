"""The endpoints for the root's identity: its signed settings, its proof, and the handover to a restored root."""

from __future__ import annotations

import re
from typing import Final

from rendezvous.api.http.auth import UNKNOWN_KEY
from rendezvous.api.http.request import Call, CustomResponse, Empty, Posted, Query
from rendezvous.api.resources import ApiServer
from swarm.errors import MalformedInput, UntrustedSettings
from swarm.model import Refusal, RefusalCode
from swarm.protocol.root_proof import KEY_PREFIX_BYTES, create_proof
from swarm.protocol.signing import verify_settings
from swarm.wire import RootProof, SignedSettings

#: Time for which clients may cache ``/settings``.
CACHE_S: Final = 30.0
PROOF_QUERIES: Final = (
    Query(name="nonce", help="a random text", required=True),
    Query(name="key", help=f"the first {KEY_PREFIX_BYTES} bytes of an API key's SHA-256 hash, in hexadecimal"),
)
_KEY_PREFIX: Final = re.compile(f"[0-9a-f]{{{2 * KEY_PREFIX_BYTES}}}")


async def settings(server: ApiServer, call: Call) -> CustomResponse[SignedSettings]:
    """Get the swarm's signed settings.

    The settings contain everything that a worker needs to join. The response has a ``signature`` field next to
    ``data``.
    """
    return CustomResponse(
        value=server.publisher.signed(), headers={"Cache-Control": f"public, max-age={CACHE_S:.0f}"}, enveloped=True
    )


async def proof(server: ApiServer, call: Call) -> RootProof | Refusal:
    """Get the root's proof of its identity on this connection.

    On loopback, workers and clients verify it before they send a key. It is a MAC under the hash of the API key that
    ``key`` identifies, or else the swarm key's signature.
    """
    # Both are missing once the client has disconnected, and neither is an address on a Unix socket.
    client = call.request.get_extra_info("peername") or ""
    own_address = call.request.get_extra_info("sockname") or ""
    key_digest = None
    if (prefix := call.queries["key"]) is not None:
        if _KEY_PREFIX.fullmatch(prefix):
            key_digest = await server.keys.find_digest(bytes.fromhex(prefix))
        if key_digest is None:
            return server.charge_address(call.request) or UNKNOWN_KEY
    seed = server.publisher.charter.seed
    return create_proof(call.queries["nonce"], client, own_address, seed=seed, key_digest=key_digest)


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
