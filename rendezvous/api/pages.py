"""The endpoints for the join page and its wheel."""

from __future__ import annotations

import asyncio
from typing import Final

from aiohttp import web

from rendezvous.api.http.request import Call
from rendezvous.api.join_page import render_page
from rendezvous.api.resources import ApiServer
from rendezvous.api.wheel import load_wheel
from swarm.model import Refusal, RefusalCode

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
