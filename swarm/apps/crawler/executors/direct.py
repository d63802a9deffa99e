"""Fetching and rendering without a worker, for ``swarm try`` and for learning from examples."""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from typing import Final

import anyio
import attrs
import trio

from swarm.apps.crawler.access.login import Session, log_in
from swarm.apps.crawler.access.login_client import LoginServices, ReadPage
from swarm.apps.crawler.browser.model import BrowserSettings, RenderedPage, RenderOptions
from swarm.apps.crawler.executors.renderer import Renderer
from swarm.apps.crawler.extract.login_page import LoginPage, read_login_page
from swarm.apps.crawler.parsing.parser import Parser
from swarm.apps.crawler.web.access import SiteAccess
from swarm.apps.crawler.web.cookies import Cookies
from swarm.apps.crawler.web.fetcher import Fetcher, FetchSettings
from swarm.apps.crawler.web.gate import Gate
from swarm.apps.crawler.web.robots_file import fetch_robots, read_rules
from swarm.content.login import UNVERIFIED_CAUSE, UNVERIFIED_REMEDY
from swarm.executors.base import Capture
from swarm.protocol.agent import trusted_cas, user_agent
from swarm.system.net.urls import host_of
from swarm.wire import RequestOptions, RobotsAnswer

Fetch = Callable[[str], Awaitable[Capture]]

#: The same as a swarm's default rate limit.
DEFAULT_RATE_PER_S: Final = 1.0
#: Short, because a user is waiting.
ROBOTS_TIMEOUT_S: Final = 10.0
#: RFC 9309 §2.4.
ROBOTS_FRESH_S: Final = 86_400.0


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


@contextlib.asynccontextmanager
async def open_direct_fetcher(settings: FetchSettings, *, role: str) -> AsyncIterator[Fetcher]:
    """Open a fetcher with the same address guard and limits as a worker's. It downloads robots.txt itself.

    Args:
        settings: The fetch limits.
        role: The program's role, shown in the User-Agent.
    """
    access = _build_access(settings, role)

    async def robots(origin: str) -> RobotsAnswer:
        return RobotsAnswer(origin=origin, rules=await _fetch_rules(access, None, origin), fresh_s=ROBOTS_FRESH_S)

    yield Fetcher(settings, robots=robots, agent=access.agent, guard=access.guard, tls=access.tls, clock=time.time)


async def log_in_directly(
    settings: FetchSettings, options: RequestOptions, *, role: str, page_url: str, read_page: ReadPage, gate: Gate
) -> Session:
    """Log in from this machine, like ``swarm.apps.crawler.access.login.log_in``."""
    access = _build_access(settings, role)
    rules: dict[str, str] = {}

    async def get_rules(origin: str) -> str:
        if origin not in rules:
            rules[origin] = await _fetch_rules(access, options.proxy, origin)
        return rules[origin]

    async def wait_turn(url: str, delay_s: float) -> None:
        await anyio.sleep(delay_s)
        leave = await gate.enter(host_of(url), has_crawl_delay=bool(delay_s))
        leave()

    services = LoginServices(access=access, get_rules=get_rules, wait_turn=wait_turn, read_page=read_page)
    return await log_in(options, services, page_url=page_url)


def _build_access(settings: FetchSettings, role: str) -> SiteAccess:
    return SiteAccess(
        agent=user_agent(settings.contact, role=role),
        guard=settings.build_guard(),
        tls=trusted_cas(settings.site_ca_file),
    )


async def _fetch_rules(access: SiteAccess, proxy: str | None, origin: str) -> str:
    download = fetch_robots(
        origin, agent=access.agent, guard=access.guard, tls=access.tls, timeout_s=ROBOTS_TIMEOUT_S, proxy=proxy
    )
    return await read_rules(origin, download)
