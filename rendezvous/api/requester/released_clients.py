"""Lists of tasks for clients that predate tasks without URLs, and read the first URL of every task."""

from __future__ import annotations

import functools
from collections.abc import Awaitable, Callable
from typing import Final

from msgspec.structs import replace

from rendezvous.api.http.request import Call
from rendezvous.api.resources import ApiServer
from swarm.content.task_names import read_call_number
from swarm.model import Refusal
from swarm.wire import Page, ResultView, TaskView

#: Those clients send their HTTP library's ``User-Agent``. Later ones send their own.
_RELEASED_AGENT: Final = "python-httpx/"

Handler = Callable[[ApiServer, Call], Awaitable[Page | Refusal]]


def with_placeholder_urls(handler: Handler) -> Handler:
    """Wrap a list endpoint, so that released clients see a URL such as ``task://fn.words/3`` in place of none."""

    @functools.wraps(handler)
    async def handle(server: ApiServer, call: Call) -> Page | Refusal:
        page = await handler(server, call)
        if isinstance(page, Refusal) or not call.request.headers.get("User-Agent", "").startswith(_RELEASED_AGENT):
            return page
        return replace(page, items=tuple(view if view.urls else _add_url(view) for view in page.items))

    return handle


def _add_url(view: TaskView | ResultView) -> TaskView | ResultView:
    if isinstance(view, ResultView):
        return replace(view, urls=(f"task://{view.task}",))
    number = read_call_number(view.urls, view.meta)
    return replace(view, urls=(f"task://{view.kind}/{view.id if number is None else number}",))
