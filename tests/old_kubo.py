"""A loopback proxy that makes Kubo behave like an older version.

- Before 0.38, ``pin/ls`` for a single block omits the pin's name (ipfs/kubo#10970).
- Before 0.26, pins have no names (ipfs/kubo#10261).
"""

from __future__ import annotations

import io
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import aiohttp
from aiohttp import web

from tests.kubo import Kubo

__all__ = ["old_kubo"]


@asynccontextmanager
async def old_kubo(kubo: Kubo, version: tuple[int, int]) -> AsyncIterator[str]:
    """Run the proxy and yield its multiaddr."""

    def downgrade(command: str, is_single_pin: bool, body: bytes) -> bytes:
        if command == "version":
            return json.dumps({"Version": "{}.{}.0".format(*version)}).encode()
        if command != "pin/ls" or version >= (0, 38) or (version >= (0, 26) and not is_single_pin):
            return body
        pins = [json.loads(line) for line in body.splitlines()]
        return b"".join(
            json.dumps({name: value for name, value in pin.items() if name != "Name"}).encode() + b"\n" for pin in pins
        )

    async def forward(request: web.Request) -> web.Response:
        data = await request.read()
        headers = {"Content-Type": request.headers.get("Content-Type", "application/octet-stream")}
        async with session.post(kubo.url + request.path_qs, data=io.BytesIO(data), headers=headers) as response:
            command = request.path.removeprefix("/api/v0/")
            body = downgrade(command, "arg" in request.query, await response.read())
            return web.Response(status=response.status, body=body)

    application = web.Application(client_max_size=2**24)
    application.router.add_post("/{path:.*}", forward)
    runner = web.AppRunner(application)
    async with aiohttp.ClientSession() as session:
        await runner.setup()
        try:
            site = web.TCPSite(runner, "127.0.0.1", 0)
            await site.start()
            yield f"/ip4/127.0.0.1/tcp/{runner.addresses[0][1]}"
        finally:
            await runner.cleanup()
