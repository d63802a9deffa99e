"""How often may this key, or this address, call? Token buckets in memory, generous by default.

A call with a valid key, and each turn of a session, is charged to the key; one without is charged to its address, so
that guessing keys is slow and a crowd behind one address isn't punished for it. This module knows no ledger and no
route.
"""

from __future__ import annotations

import contextlib
import ipaddress
from collections.abc import Callable, Hashable
from typing import Final

import attrs
from aiohttp import web

from swarm.model import Refusal, RefusalCode
from swarm.net.token_bucket import TokenBuckets

Network = ipaddress.IPv4Network | ipaddress.IPv6Network
Address = ipaddress.IPv4Address | ipaddress.IPv6Address

#: Buckets kept; the one unused longest goes first. A bucket forgotten is a full one, so nobody loses by it.
MAX_BUCKETS: Final = 20_000


@attrs.frozen(kw_only=True)
class Limits:
    """Rates (calls per second) and bursts (calls)."""

    #: An unbatched requester measured 2,700 submissions/s (facts/ledger.md §4): the default doesn't slow it.
    key_rate_per_s: float = 5_000.0
    key_burst: float = 10_000.0
    address_rate_per_s: float = 100.0
    address_burst: float = 500.0
    #: Rules of sites that a worker holds no task of: pages redirect there, but seldom to new ones.
    stray_rate_per_s: float = 5.0
    stray_burst: float = 20.0


class RateLimiter:
    """Token buckets by key or address.

    Args:
        limits: rates and bursts.
        clock: monotonic seconds.
    """

    def __init__(self, limits: Limits, *, clock: Callable[[], float]) -> None:
        self._limits = limits
        self._clock = clock
        self._buckets = TokenBuckets(MAX_BUCKETS)

    def charge_key(self, digest: bytes) -> Refusal | None:
        """Take one token of a key's bucket, or refuse."""
        return self._charge(digest, self._limits.key_rate_per_s, self._limits.key_burst, "this key called")

    def charge_address(self, address: str) -> Refusal | None:
        """Take one token of an address's bucket, or refuse."""
        return self._charge(address, self._limits.address_rate_per_s, self._limits.address_burst, "this address called")

    def charge_stray(self, digest: bytes) -> Refusal | None:
        """Take one token of a key's bucket for sites that it holds no task of, or refuse."""
        said = "this key asked for robots.txt of sites that it holds no task of"
        return self._charge(("stray", digest), self._limits.stray_rate_per_s, self._limits.stray_burst, said)

    def _charge(self, name: Hashable, rate_per_s: float, burst: float, said: str) -> Refusal | None:
        wait_s = self._buckets.take(name, rate_per_s=rate_per_s, burst=burst, now=self._clock())
        if not wait_s:
            return None
        return Refusal(
            RefusalCode.RATE_LIMITED,
            f"{said} more than {rate_per_s:g} times a second; slow down",
            min(wait_s, 3600.0),
        )


def client_address(request: web.BaseRequest, trusted: tuple[Network, ...]) -> str:
    """The address that a call comes from.

    ``X-Forwarded-For`` is read from the right, and only as far as the hops are proxies that the operator trusts: what
    a client writes there itself is never trusted. Where a proxy doesn't say who is behind it (``unknown``), the call
    is the proxy's own.
    """
    peer = _address_in(request.remote or "")
    if peer is None:
        return request.remote or ""
    said = ",".join(request.headers.getall("X-Forwarded-For", [])).split(",")
    hops = [hop for hop in map(str.strip, said) if hop]
    while hops and any(peer in network for network in trusted):
        behind = _address_in(hops.pop())
        if behind is None:
            break
        peer = behind
    return str(peer)


def _address_in(hop: str) -> Address | None:
    """The address of a hop, an IPv4 one in IPv6's clothes as IPv4.

    It may come with a port: ``[2001:db8::1]:443``, ``203.0.113.7:51234`` (IIS, Azure), ``::ffff:203.0.113.7:51234``.
    """
    before, _, port = hop.rpartition(":")
    for host in (hop, before if port.isdecimal() else ""):
        with contextlib.suppress(ValueError):
            address = ipaddress.ip_address(host.partition("%")[0].strip("[]"))
            return getattr(address, "ipv4_mapped", None) or address
    return None
