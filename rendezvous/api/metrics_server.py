"""``--metrics-bind``: the metrics at an address of their own, for a Prometheus that has no key.

Nothing else answers there, so it can be bound where the operator's own machines reach it and nobody else.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator
from typing import Final

import structlog
from aiohttp import web

from rendezvous.api.exposition import expose
from rendezvous.api.resources import Door
from swarm.errors import ConfigurationError

log = structlog.get_logger()

#: What Prometheus is waited for at a shutdown, seconds.
SHUTDOWN_TIMEOUT_S: Final = 1.0


@contextlib.asynccontextmanager
async def serve_metrics(door: Door, host: str, port: int) -> AsyncIterator[str]:
    """Serve a door's metrics until the context is left.

    Args:
        door: whose.
        host: where to listen.
        port: 0 is a free one.

    Returns:
        The URL; of a free port, too.

    Raises:
        ConfigurationError: it can't listen there.
    """

    async def metrics(request: web.Request) -> web.Response:
        content_type, text = await expose(door, request.headers.get("Accept", ""))
        return web.Response(body=text, headers={"Content-Type": content_type})

    app = web.Application()
    app.router.add_get("/metrics", metrics)
    runner = web.AppRunner(app, access_log=None, shutdown_timeout=SHUTDOWN_TIMEOUT_S)
    await runner.setup()
    try:
        try:
            await web.TCPSite(runner, host, port, reuse_address=True).start()
        except OSError as fault:
            raise ConfigurationError(
                f"metrics can't be served on {host}:{port}: {fault.strerror or fault}",
                hint="stop what listens there, or give another --metrics-bind",
            ) from fault
        bound = runner.addresses[0]
        shown = f"[{bound[0]}]" if ":" in bound[0] else bound[0]
        url = f"http://{shown}:{bound[1]}/metrics"
        log.info("metrics_served", url=url)
        yield url
    finally:
        await runner.cleanup()
