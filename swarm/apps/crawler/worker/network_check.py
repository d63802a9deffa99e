"""A check that tells a dead site from a failure of the worker's own network.

Failures alone prove nothing, because a URL list may hold any number of dead hosts. The network is considered down only
if hosts that are known to work cannot be reached either.
"""

from __future__ import annotations

import contextlib
import math
import socket
from collections.abc import Awaitable, Callable
from typing import Final

import trio

from swarm.apps.crawler.web.guard import Guard
from swarm.apps.crawler.web.transfer import host_and_port, resolve_route
from swarm.apps.crawler.worker.selfcheck import UNRELATED_HOSTS, host_group
from swarm.content.capture import TaskFailed
from swarm.errors import ApiError, ApiUnreachable
from swarm.system.net.proxy import proxy_of
from swarm.system.net.urls import origin_of
from swarm.wire import TaskBody

#: A failure waits this long for another task to succeed, which saves the probe. This also limits the rate of probes.
GRACE_S: Final = 0.5
PROBE_TIMEOUT_S: Final = 5.0
#: Known hosts can die too, so failures count again after this long …
MAX_OUTAGE_S: Final = 12 * 3600.0
#: … or much sooner if fewer than ``UNRELATED_HOSTS`` are known, as in a crawl of one site.
MAX_UNCERTAIN_OUTAGE_S: Final = 300.0


async def probe_host(guard: Guard, host: str, port: int) -> bool:
    """Check that a host resolves and responds to a TCP handshake, or that its proxy does. No request is sent."""

    async def connect(address: str) -> None:
        try:
            with trio.socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET) as connection:
                await connection.connect((address, port))
        except ConnectionRefusedError:
            pass  # a refusal has crossed the network too
        except OSError:
            return
        nursery.cancel_scope.cancel()

    try:
        authority = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
        addresses, proxy = await resolve_route(guard, f"{'https' if port == 443 else 'http'}://{authority}/", None)
    except TaskFailed:
        return False
    if proxy is not None:
        addresses, port = proxy.addresses, proxy.port
    async with trio.open_nursery() as nursery:
        for address in addresses:
            nursery.start_soon(connect, address)
    return nursery.cancel_scope.cancel_called


class NetworkCheck:
    """The hosts that responded most recently, and what they show about this worker's network.

    Args:
        probe: checks whether a host and port can be reached.
        robots: requests an origin's robots.txt from the root. Until the worker has reached a site itself, the hosts
            that the root can reach are the ones known to work.
    """

    def __init__(
        self, probe: Callable[[str, int], Awaitable[bool]], robots: Callable[[str], Awaitable[object]] | None = None
    ) -> None:
        self._probe = probe
        self._robots = robots
        self._known: dict[str, tuple[str, int]] = {}
        self._lock = trio.Lock()
        self._checked_at = -math.inf
        self._down_since: float | None = None

    def record_response(self, task: TaskBody, *, ran_s: float) -> None:
        """Record that a task's site responded, which shows that the network worked when the task started."""
        self._remember(task)
        self._robots = None
        started_at = trio.current_time() - ran_s
        if started_at >= self._checked_at:
            self._checked_at, self._down_since = started_at, None

    async def is_down(self, task: TaskBody) -> bool:
        """Check whether the worker's own network explains a connection failure that has just happened."""
        if self._robots is not None and _proxy_url(task) is None:
            with trio.move_on_after(PROBE_TIMEOUT_S), contextlib.suppress(ApiError, ApiUnreachable):
                await self._robots(origin_of(task.urls[0]))
                self._remember(task)
        if not self._known:
            return False
        failed_at = trio.current_time()
        await trio.sleep(GRACE_S)
        async with self._lock:
            if self._checked_at <= failed_at:
                await self._probe_known_hosts()
        limit_s = MAX_OUTAGE_S if len(self._known) >= UNRELATED_HOSTS else MAX_UNCERTAIN_OUTAGE_S
        return self._down_since is not None and failed_at - self._down_since < limit_s

    def _remember(self, task: TaskBody) -> None:
        if (proxy_url := _proxy_url(task)) is None:
            host, port = host_and_port(task.urls[0])
        else:  # the site must never see a direct connection
            proxy = proxy_of(proxy_url)
            host, port = proxy.host, proxy.port
        group = host_group(host)
        self._known.pop(group, None)
        self._known[group] = (host, port)
        if len(self._known) > UNRELATED_HOSTS:
            del self._known[next(iter(self._known))]

    async def _probe_known_hosts(self) -> None:
        started_at = self._checked_at = trio.current_time()
        for host, port in reversed(list(self._known.values())):
            with trio.move_on_after(PROBE_TIMEOUT_S):
                if await self._probe(host, port):
                    self._down_since = None
                    return
        if self._down_since is None and self._checked_at == started_at:  # no task has succeeded in the meantime
            self._down_since = started_at


def _proxy_url(task: TaskBody) -> str | None:
    return None if task.request is None else task.request.proxy
