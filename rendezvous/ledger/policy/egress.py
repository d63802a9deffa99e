"""Rules based on the network that a worker connects from.

A *prefix* approximates one network as a site sees it: a /24 in IPv4 or a /48 in IPv6. Workers and prefixes are tracked
separately. A quarantined worker stays quarantined if it changes networks, and its prefix is flagged only if several
workers in it are quarantined. These rules do not apply to a worker whose IP address is unknown.
"""

from __future__ import annotations

import functools
import ipaddress
from typing import Final

import attrs

from swarm.model import Refusal, RefusalCode

IPV4_BITS: Final = 24
IPV6_BITS: Final = 48
#: If this many workers in a prefix are quarantined on a host at once, the host is assumed to block the network.
FLAGGED_AFTER: Final = 2


@attrs.frozen(kw_only=True)
class Flag:
    """A temporary exclusion of a prefix from a host.

    Args:
        until: the ledger time at which it expires.
        why: an explanation for the operator.
    """

    until: float
    why: str


@functools.lru_cache(maxsize=4096)  # the same few addresses recur in every poll
def prefix_of(address: str | None) -> str | None:
    """Return the prefix of an IP address, or None if the address is invalid."""
    try:
        parsed = ipaddress.ip_address((address or "").partition("%")[0])
    except ValueError:
        return None
    if isinstance(parsed, ipaddress.IPv6Address) and parsed.ipv4_mapped is not None:
        parsed = parsed.ipv4_mapped
    bits = IPV4_BITS if parsed.version == 4 else IPV6_BITS
    return str(ipaddress.ip_network((parsed, bits), strict=False))


def are_different_networks(one: str | None, other: str | None) -> bool:
    """Return whether both prefixes are known and different."""
    return one is not None and other is not None and one != other


def check_egress(flag: Flag | None, host: str, prefix: str | None, *, now: float) -> Refusal | None:
    """Reject a worker whose network is flagged on this host."""
    if flag is None or flag.until <= now:
        return None
    return Refusal(
        RefusalCode.EGRESS_FLAGGED,
        f"network {prefix} is excluded from {host} for another {flag.until - now:.0f} s: {flag.why}",
        retry_after_s=flag.until - now,
        details={"host": host, "prefix": prefix},
    )


def check_anti_affinity(host: str, prefix: str | None, *, crowded: bool) -> Refusal | None:
    """Reject a worker if the host has an anti-affinity rule and its network is already busy there (``crowded``)."""
    if not crowded:
        return None
    return Refusal(
        RefusalCode.PREFIX_TAKEN,
        f"{host} is limited to one worker per network, and another worker in {prefix} has a task there",
        details={"host": host, "prefix": prefix},
    )
