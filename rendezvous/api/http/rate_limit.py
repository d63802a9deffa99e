"""API rate limits, implemented as in-memory token buckets with generous defaults.

Authenticated requests and session polls are limited per API key, other requests per IP address. This slows down key
guessing without affecting valid clients that share the address.
"""

from __future__ import annotations

import contextlib
import ipaddress
from collections.abc import Callable, Hashable
from typing import Final

import attrs
from aiohttp import web

from swarm.model import Refusal, RefusalCode
from swarm.system.net.token_bucket import TokenBuckets

Network = ipaddress.IPv4Network | ipaddress.IPv6Network
Address = ipaddress.IPv4Address | ipaddress.IPv6Address

#: The least recently used bucket is evicted beyond this. It comes back full, so eviction never penalizes a client.
MAX_BUCKETS: Final = 20_000
#: Each site may redirect to a new one, so a worker gets the stray lookup limit once per this many sites that it holds.
_HOSTS_PER_STRAY_LIMIT: Final = 16


@attrs.frozen(kw_only=True)
class Limits:
    """Sustained request rates and burst sizes."""

    #: Well above the 2,700 submissions per second measured for a requester that does not batch.
    key_rate_per_s: float = 5_000.0
    key_burst: float = 10_000.0
    address_rate_per_s: float = 100.0
    address_burst: float = 500.0
    #: robots.txt lookups for sites where the worker holds no task. Redirects cause these, but rarely to new sites.
    stray_rate_per_s: float = 5.0
    stray_burst: float = 20.0


class RateLimiter:
    """Token buckets per API key and per IP address.

    Args:
        limits: the rates and burst sizes.
        clock: returns monotonic time.
    """

    def __init__(self, limits: Limits, *, clock: Callable[[], float]) -> None:
        self._limits = limits
        self._clock = clock
        self._buckets = TokenBuckets(MAX_BUCKETS)

    def charge_key(self, digest: bytes) -> Refusal | None:
        """Count a request against an API key's limit."""
        return self._charge(digest, self._limits.key_rate_per_s, self._limits.key_burst, "this API key")

    def charge_address(self, address: str) -> Refusal | None:
        """Count a request against an IP address's limit."""
        return self._charge(address, self._limits.address_rate_per_s, self._limits.address_burst, "this IP address")

    def charge_stray(self, digest: bytes, *, held_hosts: int = 0) -> Refusal | None:
        """Count a robots.txt lookup for a site where the worker holds no task."""
        scope = "robots.txt of sites where this worker holds no task"
        limits, scale = self._limits, max(held_hosts // _HOSTS_PER_STRAY_LIMIT, 1)
        return self._charge(("stray", digest), scale * limits.stray_rate_per_s, scale * limits.stray_burst, scope)

    def _charge(self, name: Hashable, rate_per_s: float, burst: float, scope: str) -> Refusal | None:
        wait_s = self._buckets.take(name, rate_per_s=rate_per_s, burst=burst, now=self._clock())
        if not wait_s:
            return None
        return Refusal(
            RefusalCode.RATE_LIMITED,
            f"rate limit of {rate_per_s:g} requests per second exceeded for {scope}",
            min(wait_s, 3600.0),
        )


def client_address(request: web.BaseRequest, trusted: tuple[Network, ...]) -> str:
    """Return the client's IP address.

    ``X-Forwarded-For`` is read from right to left, and only through trusted proxies, so a client cannot spoof it. If a
    proxy gives no valid address (such as ``unknown``), the proxy's own address is used.
    """
    peer = _parse_hop(request.remote or "")
    if peer is None:
        return request.remote or ""
    entries = ",".join(request.headers.getall("X-Forwarded-For", [])).split(",")
    hops = [hop for hop in map(str.strip, entries) if hop]
    while hops and any(peer in network for network in trusted):
        forwarded = _parse_hop(hops.pop())
        if forwarded is None:
            break
        peer = forwarded
    return str(peer)


def _parse_hop(hop: str) -> Address | None:
    """Parse the address of a hop, converting IPv4-mapped IPv6 addresses to IPv4.

    A port is allowed: ``[2001:db8::1]:443``, ``203.0.113.7:51234`` (IIS, Azure) or ``::ffff:203.0.113.7:51234``.
    """
    without_port, _, port = hop.rpartition(":")
    for host in (hop, without_port if port.isdecimal() else ""):
        with contextlib.suppress(ValueError):
            address = ipaddress.ip_address(host.partition("%")[0].strip("[]"))
            return getattr(address, "ipv4_mapped", None) or address
    return None
