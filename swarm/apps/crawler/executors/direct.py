"""Fetching and rendering without a worker, for ``swarm try`` and for learning from examples."""

from __future__ import annotations

import contextlib
import os
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from typing import Final

import attrs
import trio

from swarm.apps.crawler.access.direct import log_in_directly, open_direct_fetcher
from swarm.apps.crawler.browser.model import BrowserSettings, RenderedPage, RenderOptions
from swarm.apps.crawler.executors.renderer import Renderer
from swarm.apps.crawler.extract.login_page import LoginPage, read_login_page
from swarm.apps.crawler.parsing.parser import Parser
from swarm.apps.crawler.web.cookies import Cookies
from swarm.apps.crawler.web.fetcher import FetchSettings
from swarm.apps.crawler.web.gate import Gate
from swarm.content.login import UNVERIFIED_CAUSE, UNVERIFIED_REMEDY
from swarm.executors.base import Capture
from swarm.wire import RequestOptions

Fetch = Callable[[str], Awaitable[Capture]]

#: The same as a swarm's default rate limit.
DEFAULT_RATE_PER_S: Final = 1.0


class RateGate(Gate):
    """A gate that spaces the requests to each host evenly. A rate of 0 is no limit, and None is the default."""

    def __init__(self, rate_per_s: float | None = None) -> None:
        rate_per_s = DEFAULT_RATE_PER_S if rate_per_s is None else rate_per_s
        self._interval_s = 1 / rate_per_s if rate_per_s else 0.0
        self._free_at: dict[str, float] = {}

    async def enter(self, host: str, *, has_crawl_delay: bool) -> Callable[[], None]:
        turn = max(trio.current_time(), self._free_at.get(host, 0.0))
        self._free_at[host] = turn + self._interval_s
        await trio.sleep_until(turn)
        return await super().enter(host, has_crawl_delay=has_crawl_delay)

    async def wait_until_free(self) -> None:
        """Wait until every host may receive another request."""
        await trio.sleep_until(max(self._free_at.values(), default=0.0))


@contextlib.asynccontextmanager
async def open_direct_site(
    settings: FetchSettings,
    request: RequestOptions,
    parser: Parser,
    *,
    renders: bool,
    record_json: bool = False,
    first_url: str = "",
    warn: Callable[[str], object] = lambda _: None,
    gate: Gate | None = None,
    purpose: str | None = None,
    accept: str | None = None,
) -> AsyncIterator[tuple[Fetch, Renderer | None]]:
    """Log in if necessary, and yield a fetch function and a renderer that share their cookies and their gate.

    A login is tested on ``first_url``. If the result is inconclusive, ``warn`` is called.

    Raises:
        TaskFailed: The login failed.
        ConfigurationError: ``renders`` is set, but no browser is installed.
    """

    def read_page(page: Capture, check: str | None, login_url: str) -> Awaitable[LoginPage]:
        return parser.run(read_login_page, [page], check=check, login_url=login_url)

    gate = gate or RateGate()
    session = await log_in_directly(settings, request, role="try", page_url=first_url, read_page=read_page, gate=gate)
    if not session.is_verified:
        warn(f"{UNVERIFIED_CAUSE}; {UNVERIFIED_REMEDY}")
    cookies = session.cookies if request.cookie_jar else None
    if renders and cookies is None:
        cookies = Cookies()  # a page's scripts need the cookies that the page sets
    async with open_direct_fetcher(settings, role="try") as fetcher:
        fetch = partial(fetcher.get, options=request, cookies=cookies, gate=gate, purpose=purpose, accept=accept)
        if not renders:
            yield fetch, None
            return
        from swarm.apps.crawler.browser.pool import open_browser
        from swarm.apps.crawler.executors.adaptive import AdaptivePolicy
        from swarm.system.process.browser import find_browser

        program = find_browser(os.environ.get("SWARM_BROWSER"))
        async with open_browser(BrowserSettings(program=program, max_tabs=1)) as browser:

            async def render(response: Capture, options: RenderOptions, *, request: RequestOptions) -> RenderedPage:
                options = attrs.evolve(options, record_json=record_json)
                return await browser.render(
                    response,
                    options,
                    context="",
                    fetcher=fetcher,
                    request=request,
                    cookies=cookies,
                    gate=gate,
                    purpose=purpose,
                )

            yield fetch, Renderer(render=render, policy=AdaptivePolicy(), parser=parser, job="", request=request)
