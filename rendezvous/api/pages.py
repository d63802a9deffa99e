"""Public endpoints: the signed settings, the join page and the handover to a restored root."""

from __future__ import annotations

import html
from typing import Final

from aiohttp import web

from rendezvous.api.http.request import Call, CustomResponse, Empty, Posted
from rendezvous.api.resources import ApiServer
from rendezvous.api.spec.docs_page import page
from swarm.errors import MalformedInput, UntrustedSettings
from swarm.formatting import shell
from swarm.model import Refusal, RefusalCode
from swarm.protocol.signing import verify_settings
from swarm.wire import SignedSettings

#: Time for which clients may cache ``/settings``.
CACHE_S: Final = 30.0
#: These pages load only the root's own stylesheet and script.
HEADERS: Final = {
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; form-action 'none'",
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "no-referrer",
}


async def join(server: ApiServer, call: Call) -> web.Response:
    """Show instructions for using a join link."""
    body = (
        f"<p>Run a worker for the task swarm <b>{html.escape(server.publisher.charter.name)}</b>.</p>"
        f"{format_join_steps(None)}"
        "<p id='placeholder' class='warning'>Replace <code>LINK</code> with the full join link, including the part "
        "after <code>#</code>. The swarm's operator can create one with <code>swarm-root invite</code>.</p>"
        "<script src='static/any/copy.js'></script>"
    )
    return web.Response(text=page("Join the swarm", body), content_type="text/html", headers=HEADERS)


def format_join_steps(link: str | None) -> str:
    """Return the HTML of the commands that start a worker. Without a link, ``copy.js`` fills in the page's URL."""
    steps = {
        "install": (
            "On the worker's machine (Linux or macOS), install Task swarm from a checkout of its repository:",
            "./scripts/setup && source .venv/bin/activate",
        ),
        "join": ("Start the worker:", f"swarm-worker {shell.quote(link)}" if link else "swarm-worker 'LINK'"),
    }
    items = "".join(
        f"<li>{text}<div class='copyable'><code id='{name}'>{html.escape(command)}</code>"
        f"<button type='button' aria-describedby='{name}' hidden>Copy</button></div></li>"
        for name, (text, command) in steps.items()
    )
    return f"<ol class='steps'>{items}</ol>"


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
