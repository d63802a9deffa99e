"""The audit log page."""

from __future__ import annotations

from typing import Final

from rendezvous.api.http.integers import whole_number
from rendezvous.api.resources import ApiServer
from rendezvous.dashboard.page import Page, PageRequest
from swarm.wire import MAX_INT

PAGE_SIZE: Final = 100


async def history(server: ApiServer, request: PageRequest) -> Page:
    """List operator actions, newest first."""
    before = whole_number(request.query("before"), at_most=MAX_INT)
    operations = await server.ledger.read(lambda reader: reader.operations(before=before, limit=PAGE_SIZE + 1))
    cursor = operations[PAGE_SIZE - 1].n if len(operations) > PAGE_SIZE else None
    return Page("history.html", {"operations": operations[:PAGE_SIZE], "next": cursor})
