"""The "Add a worker" page, which creates an invite and shows the commands that use it."""

from __future__ import annotations

from typing import Annotated, Final
from urllib.parse import urlsplit

import msgspec

from rendezvous.api.http.auth import new_invite
from rendezvous.api.pages import render_join_steps
from rendezvous.api.resources import ApiServer
from rendezvous.dashboard.page import Page, PageRequest
from swarm.protocol.signing import JoinLink, format_join_link
from swarm.system.net.urls import is_this_machine

#: Larger invites are created with ``swarm-root invite``.
MAX_INVITE_USES: Final = 1_000
#: Seconds → label.
LIFETIMES: Final = {3_600: "1 hour", 86_400: "1 day", 604_800: "1 week", 2_592_000: "30 days"}


class InviteForm(msgspec.Struct, frozen=True):
    """The number of workers that may use an invite, and its lifetime."""

    uses: Annotated[int, msgspec.Meta(ge=1, le=MAX_INVITE_USES)] = 1
    expires_in_s: Annotated[int, msgspec.Meta(ge=1, le=max(LIFETIMES))] = 604_800


async def show_form(server: ApiServer, request: PageRequest) -> Page:
    """Ask for the invite's limits. A swarm that needs no invite shows the commands at once."""
    return await _build_page(server, InviteForm(), secret=None)


async def create_invite(server: ApiServer, request: PageRequest) -> Page:
    """Store an invite and show its link. The ledger keeps only a hash, so the link cannot be shown again."""
    form = request.read(InviteForm)
    secret, op = new_invite(uses=form.uses, expires_in_s=form.expires_in_s, who=request.caller.owner)
    await server.ledger.call(op)
    return await _build_page(server, form, secret=secret)


async def _build_page(server: ApiServer, form: InviteForm, *, secret: str | None) -> Page:
    charter = server.publisher.charter
    url = charter.root_urls[0]
    link = format_join_link(
        JoinLink(url=url, invite=secret, key_id=charter.key_id, self_certified=charter.self_certified)
    )
    steps = None
    if secret or charter.admission != "invite":
        steps = await render_join_steps(charter, link)
    return Page(
        "add_worker.html",
        {
            "form": form,
            "lifetimes": LIFETIMES,
            "max_uses": MAX_INVITE_USES,
            "admission": charter.admission,
            "steps": steps,
            "is_local": is_this_machine(urlsplit(url).hostname or ""),
        },
    )
