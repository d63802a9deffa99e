"""Download of robots.txt (RFC 9309 §2.3), on asyncio or trio."""

from __future__ import annotations

import ssl
import time
from collections.abc import Awaitable
from typing import Final

import anyio

from swarm.model import Reason
from swarm.web.blocked import retry_after
from swarm.web.capture import OutOfReach, TaskDeferred, TaskFailed
from swarm.web.guard import Guard
from swarm.web.own_request import proxy_of
from swarm.web.robots import MAX_ROBOTS_BYTES, extract_rules
from swarm.web.signature import RequestSigner
from swarm.web.transfer import Caps, Hop, canonical_or_refused, get_once, resolve_route

__all__ = ["UNREACHABLE", "asks_to_wait", "fetch_robots"]

#: RFC 9309 §2.3.1.2 asks for five.
MAX_REDIRECTS: Final = 5
#: RFC 9309's word for a file that network errors keep from us, while the site itself is there.
UNREACHABLE: Final = "unreachable"
#: Suggested delay before a retry if the site sends no ``Retry-After``.
RETRY_S: Final = 60.0

_TOO_MANY_REQUESTS: Final = 429
#: Of any other status the body says nothing.
_HAS_RULES: Final = range(200, 300)
#: What an execution can only fail with where the site is out of reach.
_OF_THE_ADDRESS: Final = frozenset({Reason.DNS, Reason.CONNECT, Reason.TLS})


async def fetch_robots(
    origin: str,
    *,
    agent: str,
    guard: Guard,
    tls: ssl.SSLContext,
    timeout_s: float,
    signer: RequestSigner | None = None,
    proxy: str | None = None,
) -> Hop | None:
    """GET the robots.txt of an origin.

    Args:
        origin: ``scheme://host[:port]``.
        agent: our User-Agent.
        guard: vets each address.
        tls: checks certificates.
        timeout_s: for all of it, redirects included.
        signer: proves who we are.
        proxy: the URL of a proxy for the request and its redirects.

    Returns:
        The answer, which may be an error's; None where redirects never end.

    Raises:
        TaskFailed: no answer came; ``dns``, ``connect``, ``tls`` or ``address_refused`` where the site itself is out of
            reach.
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
                    )
                except TaskFailed as failure:
                    # after a redirect the site itself has answered, so that it isn't what is out of reach
                    if failure.reason in _OF_THE_ADDRESS and (redirects or not isinstance(failure, OutOfReach)):
                        raise TaskFailed(UNREACHABLE, failure.detail) from failure
                    raise
                if hop.location is None:
                    return hop
                url = canonical_or_refused(hop.location)
            return None
    except TimeoutError as fault:
        raise TaskFailed(Reason.TIMEOUT, f"no whole answer within {timeout_s:g} s") from fault


async def read_rules(origin: str, download: Awaitable[Hop | None]) -> str:
    """Await a ``fetch_robots`` call and return the rules for our agent.

    Raises:
        TaskFailed: the site itself is unreachable.
        TaskDeferred: only its robots.txt is unavailable.
    """
    try:
        hop = await download
    except TaskFailed as exc:
        if exc.reason in {*_OF_THE_ADDRESS, Reason.ADDRESS_REFUSED}:
            raise
        raise TaskDeferred(f"robots.txt of {origin} can't be read ({exc})", retry_after_s=RETRY_S) from exc
    if hop is not None and asks_to_wait(hop):
        wait_s = retry_after(hop.headers, now=time.time()) or RETRY_S
        raise TaskDeferred(f"robots.txt of {origin} can't be read: it answered {hop.status}", retry_after_s=wait_s)
    return extract_rules(hop.body if hop else b"")


def asks_to_wait(hop: Hop | None) -> bool:
    """Whether an answer says neither that there are rules nor that there are none (RFC 9309 §2.3.1.4)."""
    return hop is not None and (hop.status >= 500 or hop.status == _TOO_MANY_REQUESTS)
