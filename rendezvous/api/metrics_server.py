"""A separate, unauthenticated metrics listener (``--metrics-bind``).

It serves only ``/metrics``, so it can be bound to a private network independently of the API.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator
from typing import Final

import structlog
from aiohttp import web

from rendezvous.api.exposition import expose
from rendezvous.api.resources import ApiServer
from swarm.errors import ConfigurationError
from swarm.system.net.bind import Bind

log = structlog.get_logger()

#: Time allowed for a running scrape to finish at shutdown.
SHUTDOWN_TIMEOUT_S: Final = 1.0


@contextlib.asynccontextmanager
async def serve_metrics(server: ApiServer, host: str, port: int) -> AsyncIterator[str]:
    """Serve the metrics for the duration of the context.

    Args:
        server: the API server.
        host: the address to listen on.
        port: the port, or 0 to pick a free one.

    Yields:
        The metrics URL, with the actual port.

    Raises:
        ConfigurationError: the address cannot be bound.
    """

    async def metrics(request: web.Request) -> web.Response:
        content_type, text = await expose(server, request.headers.get("Accept", ""))
        return web.Response(body=text, headers={"Content-Type": content_type})

    app = web.Application()
    app.router.add_get("/metrics", metrics)
    runner = web.AppRunner(app, access_log=None, shutdown_timeout=SHUTDOWN_TIMEOUT_S)
    await runner.setup()
    try:
        try:
            await web.TCPSite(runner, host, port, reuse_address=True).start()
        except OSError as exc:
            raise ConfigurationError(
                f"cannot serve metrics on {host}:{port}: {exc.strerror or exc}",
                hint="stop the process that is using this port, or choose another --metrics-bind",
            ) from exc
        bound = runner.addresses[0]
        url = f"http://{Bind(host=bound[0], port=bound[1])}/metrics"
        log.info("metrics_served", url=url)
        yield url
    finally:
        await runner.cleanup()
