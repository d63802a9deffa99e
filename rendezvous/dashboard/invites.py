"""The "Add a worker" page, which creates an invite and shows its link and commands."""

from __future__ import annotations

import asyncio
from typing import Final
from urllib.parse import urlsplit

from rendezvous.api import invites
from rendezvous.api.http.auth import COMPUTE_INVITE_PREFIX
from rendezvous.api.invites import NewInvite
from rendezvous.api.join_page import render_commands
from rendezvous.api.resources import ApiServer
from rendezvous.dashboard.page import Page, PageRequest
from swarm.system.net.urls import is_this_machine

#: Seconds → label.
LIFETIMES: Final = {3_600: "1 hour", 86_400: "1 day", 604_800: "1 week", invites.MAX_LIFETIME_S: "30 days"}


async def show_form(server: ApiServer, request: PageRequest) -> Page:
    """Ask what the workers are for, and for the invite's limits."""
    return await _build_page(server, NewInvite(), link=None)


async def create_invite(server: ApiServer, request: PageRequest) -> Page:
    """Show a new link. The ledger keeps only a hash of its invite, so the link cannot be shown again."""
    form = request.read(NewInvite)
    charter = server.publisher.charter
    if charter.admission == "invite":
        link = (await invites.create_invite(server, request.call(form))).value.link
    else:
        link = invites.format_link(charter, COMPUTE_INVITE_PREFIX if form.compute else None)
    return await _build_page(server, form, link=link)


async def _build_page(server: ApiServer, form: NewInvite, *, link: str | None) -> Page:
    charter = server.publisher.charter
    commands = None
    if link is not None:
        commands = await asyncio.to_thread(render_commands, charter, link, is_compute=form.compute)
    return Page(
        "add_worker.html",
        {
            "form": form,
            "lifetimes": LIFETIMES,
            "max_uses": invites.MAX_USES,
            "admission": charter.admission,
            "join_link": link,
            "commands": commands,
            "is_local": is_this_machine(urlsplit(charter.root_urls[0]).hostname or ""),
        },
    )
