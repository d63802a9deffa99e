"""Access to a site from this machine, with a worker's robots.txt rules, address guard and limits."""

from __future__ import annotations

import contextlib
import os
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Final

import trio

from swarm.executors.each_url import check_status
from swarm.executors.login import check_login
from swarm.executors.parser import Parser
from swarm.executors.render import RenderSpec, open_direct_renderer, read_page
from swarm.jobs.definition import JobDefinition
from swarm.jobs.options import Part
from swarm.web.capture import Capture
from swarm.web.direct import log_in_directly, open_direct_fetcher
from swarm.web.fetcher import FetchSettings
from swarm.wire import RequestOptions

__all__: list[str] = []

#: The local settings that apply to fetching from this machine.
FETCH_SETTINGS: Final = ("allow_private", "contact", "site_ca_file")
DEFAULT_RATE_PER_S: Final = 1.0

Fetch = Callable[[str], Awaitable[Capture]]


@contextlib.asynccontextmanager
async def open_site(job: JobDefinition, request: RequestOptions, parser: Parser) -> AsyncIterator[Fetch]:
    """Log in if necessary, and yield a function that fetches and renders a page within the rate limit."""
    settings = FetchSettings(**{name: one for name, one in job.select(Part.LOCAL).items() if name in FETCH_SETTINGS})
    rate_per_s = DEFAULT_RATE_PER_S if job["rate_per_s"] is None else job["rate_per_s"]
    # Without selectors, there is no way to tell whether a page needs its scripts.
    spec = RenderSpec.of(job.spec | {"render": job.spec.get("render") and "always", "screenshot": False})
    cookies = await log_in_directly(settings, request, role="try") if request.cookie_jar else None
    next_request_at = trio.current_time()
    async with contextlib.AsyncExitStack() as stack:
        fetcher = await stack.enter_async_context(open_direct_fetcher(settings, role="try"))
        renderer = None
        if spec.render:
            program = Path(path) if (path := os.environ.get("SWARM_BROWSER")) else None
            renderer = await stack.enter_async_context(
                open_direct_renderer(fetcher, parser, request, cookies, program=program)
            )

        async def fetch(url: str) -> Capture:
            nonlocal next_request_at
            await trio.sleep_until(next_request_at)
            next_request_at = trio.current_time() + (1 / rate_per_s if rate_per_s else 0)
            response = await fetcher.get(url, options=request, cookies=cookies)
            check_login(response, request)
            check_status(response, range(200, 300))
            return (await read_page(response, spec, renderer, partial(parser.extract, selectors={})))[0]

        yield fetch
        await trio.sleep_until(next_request_at)  # the job's first request follows
