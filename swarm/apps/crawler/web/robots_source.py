"""The source of a worker's robots.txt rules.

The rules come from the root, whose errors are translated here into failed or deferred tasks. A worker downloads
robots.txt itself only at the root's request, or through a job's proxy that the root cannot use.
"""

from __future__ import annotations

import ssl
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

import trio

from swarm.apps.crawler.web.guard import Guard
from swarm.apps.crawler.web.pool import ConnectionPool
from swarm.apps.crawler.web.robots_file import fetch_robots, read_rules
from swarm.apps.crawler.web.signature import RequestSigner
from swarm.content.capture import TaskDeferred, TaskFailed
from swarm.errors import ApiError, ApiUnreachable
from swarm.model import Reason, RefusalCode
from swarm.wire import RobotsAnswer

#: The root spends about ten seconds at most on the download. Even under load, a longer wait means it is stuck.
ROBOTS_TIMEOUT_S: Final = 30.0
#: The retry delay if the root does not suggest one.
ROBOTS_RETRY_S: Final = 15.0
#: Failure reason: robots.txt could not be fetched, for example for a redirect target.
ROBOTS_UNAVAILABLE: Final = RefusalCode.ROBOTS_UNAVAILABLE.value
#: How long rules that the worker downloaded itself are used before it tries the root again.
_OWN_RULES_FRESH_S: Final = 600.0
#: A slower download is left to the root, which frees the worker's slot while it waits.
_DELEGATED_TIMEOUT_S: Final = 3.0
_ORIGIN_FAILURES: Final = frozenset({Reason.DNS, Reason.CONNECT, Reason.TLS, Reason.ADDRESS_REFUSED})

RobotsQuery = Callable[[str], Awaitable[RobotsAnswer]]
#: Like ``RobotsQuery``, given also a function that downloads the rules.
DelegatingRobotsQuery = Callable[[str, Callable[[], Awaitable[str | None]]], Awaitable[RobotsAnswer]]
ProxiedRobotsQuery = Callable[[str, str], Awaitable[RobotsAnswer]]


class RobotsSource:
    """A loader of robots.txt rules. The keyword arguments are used only for its own downloads."""

    def __init__(
        self,
        query: RobotsQuery,
        proxied_query: ProxiedRobotsQuery | None,
        *,
        agent: str,
        guard: Guard,
        tls: ssl.SSLContext,
        signer: Callable[[], RequestSigner | None],
        delegating_query: DelegatingRobotsQuery | None = None,
        pool: ConnectionPool | None = None,
    ) -> None:
        self._query = query
        self._proxied_query = proxied_query
        self._delegating_query = delegating_query
        self._fetch = partial(fetch_robots, agent=agent, guard=guard, tls=tls)
        self._signer = signer
        self._pool = pool

    async def load(self, name: str, proxy: str | None) -> RobotsAnswer:
        """Return an origin's rules, or raise ``TaskFailed`` or ``TaskDeferred``."""
        if proxy:
            return await self._load_through_proxy(name, proxy)
        if (query := self._delegating_query) is not None and name.startswith("https:"):
            return await _query_root(name, lambda origin: query(origin, partial(self._download, origin)))
        return await _query_root(name, self._query)

    async def _download(self, name: str) -> str | None:
        """Download an origin's rules for the root. If that fails, the root tries too, and deals with the failure."""
        download = self._fetch(name, timeout_s=_DELEGATED_TIMEOUT_S, signer=self._signer(), pool=self._pool)
        try:
            return await read_rules(name, download)
        except (TaskFailed, TaskDeferred):
            return None

    async def _load_through_proxy(self, name: str, proxy: str) -> RobotsAnswer:
        """Get an origin's rules through a proxy: from the root if possible, otherwise by downloading them.

        The proxy may accept only workers.
        """
        if (query := self._proxied_query) is not None:
            try:
                return await _query_root(name, lambda origin: query(origin, proxy))
            except (TaskFailed, TaskDeferred) as exc:
                if isinstance(exc, TaskDeferred) and exc.site_held:
                    raise
        download = self._fetch(name, timeout_s=ROBOTS_TIMEOUT_S, signer=self._signer(), proxy=proxy)
        try:
            return RobotsAnswer(origin=name, rules=await read_rules(name, download), fresh_s=_OWN_RULES_FRESH_S)
        except TaskDeferred as exc:
            # The root has not paused the host, so it would grant a deferred task again immediately.
            raise TaskFailed(ROBOTS_UNAVAILABLE, f"through the proxy, {exc.detail}", retryable=True) from exc


async def _query_root(name: str, query: RobotsQuery) -> RobotsAnswer:
    try:
        with trio.fail_after(ROBOTS_TIMEOUT_S):
            return await _query_within_rate_limit(query, name)
    except ApiError as exc:
        if exc.details.get("final") is True:
            raise TaskFailed(ROBOTS_UNAVAILABLE, str(exc), retryable=False) from exc
        reason = exc.details.get("reason")
        if isinstance(reason, str) and reason in _ORIGIN_FAILURES:
            # The origin is unreachable, so the page would fail too. Count the attempt.
            raise TaskFailed(reason, str(exc)) from exc
        raise TaskDeferred(
            str(exc),
            retry_after_s=exc.retry_after_s or ROBOTS_RETRY_S,
            site_held=exc.details.get("held") is True,
            reason=reason if isinstance(reason, str) else "",
        ) from exc
    except (ApiUnreachable, trio.TooSlowError) as exc:
        raise TaskDeferred(
            f"cannot get robots.txt of {name} from the root: {exc}", retry_after_s=ROBOTS_RETRY_S
        ) from exc


async def _query_within_rate_limit(query: RobotsQuery, origin: str) -> RobotsAnswer:
    """Wait out the root's rate limit on redirect targets. Deferring the task would pause the whole worker."""
    while True:
        try:
            return await query(origin)
        except ApiError as exc:
            if exc.code != RefusalCode.RATE_LIMITED or not exc.retry_after_s:
                raise
            await trio.sleep(exc.retry_after_s)
