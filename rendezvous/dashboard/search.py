"""The search page."""

from __future__ import annotations

from rendezvous.api.requester.search import MAX_MATCHES, TEXT, find_matches
from rendezvous.api.resources import ApiServer
from rendezvous.dashboard.page import Page, PageRequest


async def search(server: ApiServer, request: PageRequest) -> Page:
    """List the jobs, tasks and workers that match a text."""
    text = request.query("q")[: TEXT.max_characters].strip()
    results = await find_matches(server, text, request.caller.owner_filter)
    return Page("search.html", {"text": text, "results": results, "max_matches": MAX_MATCHES})
