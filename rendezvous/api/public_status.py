"""``GET /status`` and ``GET /status.json``. All requests share one summary, so they add no query."""

from __future__ import annotations

from functools import partial
from typing import Final

from aiohttp import web

from rendezvous.api import pages
from rendezvous.api.http.request import Call, CustomResponse
from rendezvous.api.join_page import format_open_link
from rendezvous.api.operator.workers import sync_remote_workers
from rendezvous.api.public_page import render_page
from rendezvous.api.public_summary import PublicStatus, read_summary
from rendezvous.api.resources import PUBLIC_STATUS_TTL_S, ApiServer
from swarm.errors import LedgerUnavailable
from swarm.model import Refusal, RefusalCode

_HEADERS: Final = {"Cache-Control": f"public, max-age={PUBLIC_STATUS_TTL_S:.0f}"}
_NOT_PUBLIC: Final = Refusal(RefusalCode.NOT_FOUND, "this root was started without --public-status")


async def public_status_page(server: ApiServer, call: Call) -> web.Response | Refusal:
    """Show the swarm's progress and its contributors, if the root runs with ``--public-status``."""
    summary = await _get_summary(server)
    if isinstance(summary, Refusal):
        return summary
    link = format_open_link(server.publisher.charter)
    text = render_page(summary, link, server.about)
    return web.Response(text=text, content_type="text/html", headers=pages.HEADERS | _HEADERS)


async def public_status(server: ApiServer, call: Call) -> CustomResponse[PublicStatus] | Refusal:
    """Get the swarm's progress and its contributors, if the root runs with ``--public-status``."""
    summary = await _get_summary(server)
    if isinstance(summary, Refusal):
        return summary
    return CustomResponse(value=summary, headers=_HEADERS | {"Access-Control-Allow-Origin": "*"})


async def _get_summary(server: ApiServer) -> PublicStatus | Refusal:
    if not server.has_public_status:
        return _NOT_PUBLIC
    return await server.public_summary.get(None, partial(_read_summary, server))


async def _read_summary(server: ApiServer) -> PublicStatus | Refusal:
    """Read the ledger. A failure is cached too, and its message must not name the ledger."""
    await sync_remote_workers(server)
    is_open = server.publisher.charter.admission == "open"
    workers_online = len(list(server.fleet.live()))  # live_count() has a cache of its own
    read = partial(read_summary, now=server.wall(), workers_online=workers_online, is_open=is_open)
    try:
        return await server.ledger.read(read)
    except LedgerUnavailable:
        return Refusal(RefusalCode.LEDGER_UNAVAILABLE, "the status is not available", PUBLIC_STATUS_TTL_S)
