"""A standalone fetcher for interactive use. It downloads robots.txt itself instead of querying a root."""

from __future__ import annotations

import contextlib
import time
from collections.abc import AsyncIterator
from typing import Final

import anyio

from swarm.apps.crawler.access.login import Session, log_in
from swarm.apps.crawler.access.login_client import LoginServices, ReadPage
from swarm.apps.crawler.web.access import SiteAccess
from swarm.apps.crawler.web.fetcher import Fetcher, FetchSettings
from swarm.apps.crawler.web.gate import Gate
from swarm.apps.crawler.web.robots_file import fetch_robots, read_rules
from swarm.protocol.agent import trusted_cas, user_agent
from swarm.system.net.urls import host_of
from swarm.wire import RequestOptions, RobotsAnswer

#: Short, because a user is waiting.
ROBOTS_TIMEOUT_S: Final = 10.0
#: RFC 9309 §2.4.
FRESH_S: Final = 86_400.0


@contextlib.asynccontextmanager
async def open_direct_fetcher(settings: FetchSettings, *, role: str) -> AsyncIterator[Fetcher]:
    """Open a fetcher with the same address guard and limits as a worker's.

    Args:
        settings: The fetch limits.
        role: The program's role, shown in the User-Agent.
    """
    access = _build_access(settings, role)

    async def robots(origin: str) -> RobotsAnswer:
        return RobotsAnswer(origin=origin, rules=await _fetch_rules(access, None, origin), fresh_s=FRESH_S)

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
