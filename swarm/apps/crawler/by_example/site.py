"""Access to a site from this machine, with a worker's robots.txt rules, address guard and limits."""

from __future__ import annotations

import contextlib
import math
from collections.abc import AsyncIterator, Callable, Sequence
from functools import partial
from http import HTTPStatus
from typing import Final

from msgspec.structs import replace

from swarm.apps.crawler.executors.direct import Fetch, RateGate, open_direct_site
from swarm.apps.crawler.executors.each_url import check_status, choose_accept
from swarm.apps.crawler.executors.login import check_login
from swarm.apps.crawler.executors.render import RenderSpec, read_page
from swarm.apps.crawler.jobs.definition import JobDefinition
from swarm.apps.crawler.parsing.parser import Parser
from swarm.apps.crawler.web.fetcher import FetchSettings
from swarm.client.jobs.option_types import Part
from swarm.content.capture import Capture, TaskFailed
from swarm.model import Reason
from swarm.wire import RequestOptions

#: The local settings that apply to fetching from this machine.
FETCH_SETTINGS: Final = ("allow_private", "allow_unresolved", "contact", "site_ca_file")
#: Including redirects and the login. This leaves room within 20 requests for robots.txt, which bypasses the gate.
MAX_REQUESTS: Final = 15
#: The requests that remain after a long login, so that the start page can still be fetched.
MIN_REQUESTS: Final = 5


class RequestLimitReached(TaskFailed):
    """The sample may send no more requests. On its first page, only redirects can cause this."""


class _LimitedGate(RateGate):
    requests = 0
    max_requests = math.inf

    async def enter(self, host: str, *, has_crawl_delay: bool) -> Callable[[], None]:
        if self.requests >= self.max_requests:
            raise RequestLimitReached(Reason.TOO_MANY_REDIRECTS, f"no page after {self.requests} requests")
        self.requests += 1
        return await super().enter(host, has_crawl_delay=has_crawl_delay)


@contextlib.asynccontextmanager
async def open_site(
    job: JobDefinition, request: RequestOptions, parser: Parser, *, urls: Sequence[str]
) -> AsyncIterator[Fetch]:
    """Log in if necessary, and yield a function that fetches and renders a page within the sample's limits."""
    if request.method == "GET":
        request = replace(request, sites=tuple(urls))
    settings = FetchSettings(**{name: one for name, one in job.select(Part.LOCAL).items() if name in FETCH_SETTINGS})
    gate = _LimitedGate(job.rate_per_s)
    # Without selectors, there is no way to tell whether a page needs its scripts.
    spec = RenderSpec.of(job.spec | {"render": job.spec.get("render") and "always", "screenshot": False})
    site = open_direct_site(
        settings,
        request,
        parser,
        renders=bool(spec.render),
        first_url=urls[0],
        gate=gate,
        purpose=job.purpose,
        accept=choose_accept(job.spec.get("extract", {}), job.each),
    )
    async with site as (get, renderer):
        if not spec.render:  # a single rendered page may need more requests
            gate.max_requests = max(MAX_REQUESTS, gate.requests + MIN_REQUESTS)

        async def fetch(url: str) -> Capture:
            response = await get(url)
            if response.status == HTTPStatus.SERVICE_UNAVAILABLE:
                gate.max_requests = 0
            check_login(response, request)
            check_status(response, range(200, 300))
            return (await read_page(response, spec, renderer, partial(parser.extract, selectors={})))[0]

        yield fetch
        await gate.wait_until_free()  # the job's first request follows
