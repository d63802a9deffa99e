"""Public endpoints: the signed settings, the join page, its wheel, and the handover to a restored root."""

from __future__ import annotations

import asyncio
from typing import Final

from aiohttp import web

from rendezvous.api.http.request import Call, CustomResponse, Empty, Posted
from rendezvous.api.join_page import render_page
from rendezvous.api.resources import ApiServer
from rendezvous.api.wheel import load_wheel
from swarm.errors import MalformedInput, UntrustedSettings
from swarm.model import Refusal, RefusalCode
from swarm.protocol.signing import verify_settings
from swarm.wire import SignedSettings

#: Time for which clients may cache ``/settings``.
CACHE_S: Final = 30.0
#: These pages load only the root's own stylesheet and script.
HEADERS: Final = {
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; "
    "form-action 'none'",
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "no-referrer",
}
WHEEL_TYPE: Final = "application/zip"


async def join(server: ApiServer, call: Call) -> web.Response:
    """Show instructions for using a join link."""
    text = await asyncio.to_thread(render_page, server.publisher.charter, server.about)
    return web.Response(text=text, content_type="text/html", headers=HEADERS)


async def download_wheel(server: ApiServer, call: Call) -> web.Response | Refusal:
    """Download the root's own version of Task swarm.

    The page at ``/join`` shows the file name and its digest.
    """
    wheel = await asyncio.to_thread(load_wheel)
    if call.path("wheel") != wheel.name:
        return Refusal(RefusalCode.NOT_FOUND, f"this root serves only {wheel.name}; see /join")
    return web.Response(body=wheel.content, content_type=WHEEL_TYPE, headers={"Cache-Control": "no-store"})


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
