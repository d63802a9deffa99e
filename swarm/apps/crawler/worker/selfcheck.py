"""Backoff for a worker whose own network is down (``network_check`` decides that).

The worker releases its tasks, waits, and then runs one task at a time until the network works. Each further failure
doubles the wait.
"""

from __future__ import annotations

import enum
import functools
import ipaddress
from typing import Final

from swarm.model import NETWORK_REASONS, Reason
from swarm.system.net.backoff import backoff

UNRELATED_HOSTS: Final = 3
FIRST_WAIT_S: Final = 30.0
MAX_WAIT_S: Final = 600.0

#: Failures that prove the site was reached.
REACHED_REASONS: Final = frozenset(
    {
        Reason.HTTP_4XX,
        Reason.HTTP_408,
        Reason.HTTP_5XX,
        Reason.BLOCKED,
        Reason.FORBIDDEN,
        Reason.TOO_LARGE,
        Reason.TOO_MANY_REDIRECTS,
        Reason.SELECTOR_MISSING,
    }
)


class NetworkStatus(enum.Enum):
    """The worker's confidence in its own network."""

    GOOD = enum.auto()
    #: The worker waits, and then runs one task at a time.
    SUSPECT = enum.auto()


@functools.lru_cache(maxsize=1_024)
def host_group(host: str) -> str:
    """Return a key that groups related hosts: the IP address, or the last two labels of the name."""
    name = host.rpartition(":")[0] if host.count(":") == 1 else host
    name = name.strip("[]").lower().rstrip(".")
    try:
        return ipaddress.ip_address(name).compressed
    except ValueError:
        return ".".join(name.split(".")[-2:])


class SelfCheck:
    """A counter of consecutive failures, which starts the backoff once ``min_hosts`` unrelated hosts have failed."""

    def __init__(self, *, min_hosts: int = UNRELATED_HOSTS) -> None:
        self._min_hosts = min_hosts
        self.status = NetworkStatus.GOOD
        self._failed: dict[str, None] = {}
        self._delays = backoff(FIRST_WAIT_S, MAX_WAIT_S)

    @property
    def failed(self) -> tuple[str, ...]:
        """The unrelated hosts that failed since the last success."""
        return tuple(self._failed)

    def succeeded(self) -> bool:
        """Record that a site was reached. Return True if the network was suspect until now."""
        recovered = self.status is NetworkStatus.SUSPECT
        self.status = NetworkStatus.GOOD
        self._failed.clear()
        self._delays = backoff(FIRST_WAIT_S, MAX_WAIT_S)
        return recovered

    def failed_at(self, host: str, reason: str) -> float | None:
        """Record a failure. Return the backoff in seconds if the local network is suspect, otherwise None."""
        if reason not in NETWORK_REASONS:
            return None
        self._failed[host_group(host)] = None
        if self.status is NetworkStatus.GOOD and len(self._failed) < self._min_hosts:
            return None
        self.status = NetworkStatus.SUSPECT
        return next(self._delays)
