"""A dashboard that is imported on its first request, so that a root whose dashboard is rarely used starts faster."""

from __future__ import annotations

import functools

from aiohttp import web
from aiohttp.typedefs import Handler

from rendezvous.api.resources import ApiServer

__all__: list[str] = []


def add_lazy_dashboard(app: web.Application, server: ApiServer) -> None:
    """Pass the requests that match no route to the dashboard. A running application cannot add routes."""
    unsubscribe = server.ledger.subscribe(server.throughput.handle_events)

    @functools.cache
    def load_router() -> web.UrlDispatcher:
        from rendezvous.dashboard.app import add_dashboard

        dashboard = web.Application()
        add_dashboard(dashboard, server)
        unsubscribe()  # the dashboard now counts finished tasks itself
        return dashboard.router

    @web.middleware
    async def fall_back(request: web.Request, handler: Handler) -> web.StreamResponse:
        if request.match_info.http_exception is None or request.path.startswith("/v1/"):
            return await handler(request)
        match = await load_router().resolve(request)
        if isinstance(match.http_exception, web.HTTPNotFound):
            return await handler(request)
        request.match_info.update(match)
        return await match.handler(request)

    app.middlewares.append(fall_back)
