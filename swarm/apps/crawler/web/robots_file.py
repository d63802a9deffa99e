"""Download of robots.txt (RFC 9309 §2.3), on asyncio or trio."""

from __future__ import annotations

import ssl
import time
from collections.abc import Awaitable
from typing import Final

import anyio

from swarm.apps.crawler.web.blocked import retry_after
from swarm.apps.crawler.web.guard import Guard
from swarm.apps.crawler.web.pool import ConnectionPool
from swarm.apps.crawler.web.response import Caps
from swarm.apps.crawler.web.robots import MAX_ROBOTS_BYTES, extract_rules
from swarm.apps.crawler.web.signature import RequestSigner
from swarm.apps.crawler.web.transfer import Hop, canonical_or_refused, get_once, resolve_route
from swarm.content.capture import HostUnreachable, TaskDeferred, TaskFailed
from swarm.model import Reason
from swarm.system.net.proxy import proxy_of

#: RFC 9309 §2.3.1.2 requires five.
MAX_REDIRECTS: Final = 5
#: Failure reason, named as in RFC 9309: the site is up, but a network error prevented the download.
UNREACHABLE: Final = "unreachable"
#: Suggested delay before a retry if the site sends no ``Retry-After``.
RETRY_S: Final = 60.0

_TOO_MANY_REQUESTS: Final = 429
#: The body of any other response is ignored.
_HAS_RULES: Final = range(200, 300)
#: Reasons that may fail a task only if the site itself is unreachable.
_CONNECTION_FAILURES: Final = frozenset({Reason.DNS, Reason.CONNECT, Reason.TLS})


async def fetch_robots(
    origin: str,
    *,
    agent: str,
    guard: Guard,
    tls: ssl.SSLContext,
    timeout_s: float,
    signer: RequestSigner | None = None,
    proxy: str | None = None,
    pool: ConnectionPool | None = None,
) -> Hop | None:
    """Download an origin's robots.txt.

    Args:
        origin: ``scheme://host[:port]``.
        agent: The User-Agent header.
        guard: The address policy.
        tls: The TLS context.
        timeout_s: The total time limit, including redirects.
        signer: Signs the requests.
        proxy: The URL of a proxy for the request and its redirects.
        pool: Keeps the connection open for later requests.

    Returns:
        The final response, whatever its status, or None after too many redirects.

    Raises:
        TaskFailed: No response was received. If the site itself is unreachable, the reason is ``dns``, ``connect``,
            ``tls`` or ``address_refused``.
    """
    caps = Caps(max_bytes=2 * MAX_ROBOTS_BYTES, max_decompressed_bytes=MAX_ROBOTS_BYTES, truncate=True)
    url = f"{origin}/robots.txt"
    try:
        with anyio.fail_after(timeout_s):
            for redirects in range(MAX_REDIRECTS + 1):
                try:
                    addresses, via = await resolve_route(guard, url, proxy_of(proxy) if proxy else None)
                    hop = await get_once(
                        url,
                        addresses,
                        user_agent=agent,
                        tls=tls,
                        caps=caps,
                        body_of=_HAS_RULES,
                        signer=signer,
                        proxy=via,
                        pool=pool,
                    )
                except TaskFailed as exc:
                    # A site that sent a redirect or accepted the connection is itself reachable.
                    if exc.reason in _CONNECTION_FAILURES and (redirects or not isinstance(exc, HostUnreachable)):
                        raise TaskFailed(UNREACHABLE, exc.detail) from exc
                    raise
                if hop.location is None:
                    return hop
                url = canonical_or_refused(hop.location)
            return None
    except TimeoutError as exc:
        raise TaskFailed(Reason.TIMEOUT, f"no complete response within {timeout_s:g} s") from exc


async def read_rules(origin: str, download: Awaitable[Hop | None]) -> str:
    """Await a ``fetch_robots`` call and return the rules for our agent.

    Raises:
        TaskFailed: The site itself is unreachable.
        TaskDeferred: Only its robots.txt is unavailable.
    """
    try:
        hop = await download
    except TaskFailed as exc:
        if exc.reason in {*_CONNECTION_FAILURES, Reason.ADDRESS_REFUSED}:
            raise
        raise TaskDeferred(f"cannot fetch robots.txt of {origin} ({exc})", retry_after_s=RETRY_S) from exc
    if hop is not None and asks_to_wait(hop):
        wait_s = retry_after(hop.headers, now=time.time()) or RETRY_S
        raise TaskDeferred(f"robots.txt of {origin} returned HTTP {hop.status}", retry_after_s=wait_s)
    return extract_rules(hop.body if hop else b"")


def asks_to_wait(hop: Hop | None) -> bool:
    """Return whether a response leaves the rules unknown, so that crawling must wait (RFC 9309 §2.3.1.4)."""
    return hop is not None and (hop.status >= 500 or hop.status == _TOO_MANY_REQUESTS)
