"""The audit log page."""

from __future__ import annotations

from typing import Final

from rendezvous.api.http.integers import whole_number
from rendezvous.api.resources import Door
from rendezvous.dashboard.page import Page, PageRequest, PageRoute
from swarm.wire import MAX_INT

A_PAGE: Final = 100


async def history(door: Door, request: PageRequest) -> Page:
    """List operator actions, newest first."""
    before = whole_number(request.query("before"), at_most=MAX_INT)
    operations = await door.ledger.read(lambda reader: reader.operations(before=before, limit=A_PAGE + 1))
    cursor = operations[A_PAGE - 1].n if len(operations) > A_PAGE else None
    return Page("history.html", {"operations": operations[:A_PAGE], "next": cursor})


HISTORY: Final[tuple[PageRoute, ...]] = (PageRoute(path="/history", handler=history, live=True, tab="Audit log"),)
