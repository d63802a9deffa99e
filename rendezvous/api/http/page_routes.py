"""Routing of the pages that people open and share. The API's own routes are stricter."""

from __future__ import annotations

from aiohttp import web
from aiohttp.typedefs import Handler


def add_page(app: web.Application, path: str, handler: Handler) -> None:
    """Serve a top-level page for GET and HEAD, and redirect to it from its path with a final slash."""

    async def remove_slash(request: web.Request) -> web.Response:
        # The location is relative, because a reverse proxy may serve the root under a path prefix.
        query = request.rel_url.raw_query_string
        return web.Response(status=308, headers={"Location": f"..{path}?{query}" if query else f"..{path}"})

    app.router.add_get(path, handler)
    if path != "/":
        app.router.add_get(f"{path}/", remove_slash)
