"""What the swarm shows without a key: its signed settings, and what a join link is for."""

from __future__ import annotations

import html
from typing import Final

from aiohttp import web

from rendezvous.api.http.request import Call, Empty, Posted, Shown
from rendezvous.api.resources import Door
from rendezvous.api.spec.docs_page import page
from swarm.errors import MalformedInput, UntrustedSettings
from swarm.model import Refusal, RefusalCode
from swarm.protocol.signing import verify_settings
from swarm.wire import SignedSettings

#: How long an answer of ``/settings`` may be kept by whoever asked, seconds.
CACHE_S: Final = 30.0
#: These pages run no script, and load nothing but their style.
HEADERS: Final = {
    "Content-Security-Policy": "default-src 'none'; style-src 'self'; form-action 'none'",
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "no-referrer",
}


async def join(door: Door, call: Call) -> web.Response:
    """What to do with a join link."""
    del call
    body = (
        f"<p>This link admits a worker to the task swarm <b>{html.escape(door.site.charter.name)}</b>.</p>"
        "<p>Copy the whole address, with what stands behind <code>#</code>, and run on the machine that shall work:</p>"
        "<pre>swarm-worker 'THE WHOLE ADDRESS'</pre>"
    )
    return web.Response(text=page("Join the swarm", body), content_type="text/html", headers=HEADERS)


async def settings(door: Door, call: Call) -> Shown[SignedSettings]:
    """Where the swarm is: signed by its key, all that a worker needs beside the one URL.

    The signature stands beside ``data``, so this brings its own envelope.
    """
    del call
    return Shown(value=door.site.signed(), headers={"Cache-Control": f"public, max-age={CACHE_S:.0f}"}, enveloped=True)


async def successor(door: Door, call: Posted[SignedSettings]) -> Empty | Refusal:
    """Show an old copy of a root the settings of the one that was restored in its place: it ends.

    They are signed by our own key, so we are that copy.
    """
    try:
        told, _ = verify_settings(call.raw, key_id=door.site.key_id)
    except (MalformedInput, UntrustedSettings) as fault:
        return Refusal(RefusalCode.SIGNATURE_INVALID, str(fault))
    swarm, charter = told.swarm, door.site.charter
    if swarm.network_id != charter.network_id or swarm.term <= charter.term:
        return Refusal(RefusalCode.WRONG_STATUS, "these settings are of no root that was restored later than this one")
    door.give_way(next(iter(swarm.doors), "another door"), term=swarm.term)
    return Empty()
