"""Access to a site from this machine, with a worker's robots.txt rules, address guard and limits."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator
from functools import partial
from typing import Final

import trio

from swarm.crawler.executors.direct import Fetch, open_direct_site
from swarm.crawler.executors.each_url import check_status
from swarm.crawler.executors.login import check_login
from swarm.crawler.executors.render import RenderSpec, read_page
from swarm.crawler.jobs.definition import JobDefinition
from swarm.crawler.jobs.options import Part
from swarm.crawler.parsing.parser import Parser
from swarm.web.capture import Capture
from swarm.web.fetcher import FetchSettings
from swarm.wire import RequestOptions

__all__: list[str] = []

#: The local settings that apply to fetching from this machine.
FETCH_SETTINGS: Final = ("allow_private", "allow_unresolved", "contact", "site_ca_file")
DEFAULT_RATE_PER_S: Final = 1.0


@contextlib.asynccontextmanager
async def open_site(
    job: JobDefinition, request: RequestOptions, parser: Parser, *, first_url: str
) -> AsyncIterator[Fetch]:
    """Log in if necessary, and yield a function that fetches and renders a page within the rate limit."""
    settings = FetchSettings(**{name: one for name, one in job.select(Part.LOCAL).items() if name in FETCH_SETTINGS})
    rate_per_s = DEFAULT_RATE_PER_S if job["rate_per_s"] is None else job["rate_per_s"]
    # Without selectors, there is no way to tell whether a page needs its scripts.
    spec = RenderSpec.of(job.spec | {"render": job.spec.get("render") and "always", "screenshot": False})
    async with open_direct_site(settings, request, parser, renders=bool(spec.render), first_url=first_url) as (
        get,
        renderer,
    ):
        next_request_at = trio.current_time()

        async def fetch(url: str) -> Capture:
            nonlocal next_request_at
            await trio.sleep_until(next_request_at)
            next_request_at = trio.current_time() + (1 / rate_per_s if rate_per_s else 0)
            response = await get(url)
            check_login(response, request)
            check_status(response, range(200, 300))
            return (await read_page(response, spec, renderer, partial(parser.extract, selectors={})))[0]

        yield fetch
        await trio.sleep_until(next_request_at)  # the job's first request follows
