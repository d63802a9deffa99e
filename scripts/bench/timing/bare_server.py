"""An aiohttp server that answers ``/N`` with N bytes. Usage: bare_server.py PORT"""

from __future__ import annotations

import sys

from aiohttp import web


async def respond(request: web.Request) -> web.Response:
    await request.read()
    return web.Response(body=bytes(int(request.match_info["size"])))


app = web.Application(client_max_size=2**26)
app.router.add_route("*", "/{size}", respond)
web.run_app(app, host="127.0.0.1", port=int(sys.argv[1]))
