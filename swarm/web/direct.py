"""A standalone fetcher for interactive use. It downloads robots.txt itself instead of querying a root."""

from __future__ import annotations

import contextlib
import time
from collections.abc import AsyncIterator
from typing import Final

from swarm.web.agent import trusted_cas, user_agent
from swarm.web.fetcher import Fetcher, FetchSettings
from swarm.web.guard import Guard
from swarm.web.robots_file import fetch_robots, read_rules
from swarm.wire import RobotsAnswer

__all__ = ["open_direct_fetcher"]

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
    agent, tls = user_agent(settings.contact, role=role), trusted_cas(settings.site_ca_file)
    guard = Guard(allow_private=settings.allow_private, allow_networks=settings.allow_networks)

    async def robots(origin: str) -> RobotsAnswer:
        download = fetch_robots(origin, agent=agent, guard=guard, tls=tls, timeout_s=ROBOTS_TIMEOUT_S)
        return RobotsAnswer(origin=origin, rules=await read_rules(origin, download), fresh_s=FRESH_S)

    yield Fetcher(settings, robots=robots, agent=agent, guard=guard, tls=tls, clock=time.time)
