"""Per-host rate limits shared with other crawlers through Redis (``--pacing``).

Redis is never called inside a transaction. A group that needs tokens raises ``TokensWanted``, is rolled back, and runs
again with the tokens it obtained. This takes one round trip for any number of hosts, and none for a group without
grants. Tasks that get no token stay pending. The local buckets then copy the shared levels, so that rejections and
wake-up times reflect them. If a group fails, its tokens are lost, so the limit is never exceeded.

While Redis is unreachable, no tasks are granted for rate-limited hosts. It is retried every second.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import time
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Final, Protocol

import attrs
import structlog

from rendezvous.ledger.policy.rate_limit import Bucket
from swarm.errors import ConfigurationError, QueueUnreachable

if TYPE_CHECKING:
    from swarm.queue.rate_limit import TokenGrant, TokenRequest

log = structlog.get_logger()

#: The wildcard host, whose bucket limits the whole swarm. No URL can have this host.
EVERYWHERE: Final = "*"
#: The longest that the writer blocks on Redis. A response takes 0.2 ms locally, and about 10 ms within a region.
TIMEOUT_S: Final = 0.25
#: The delay before retrying Redis after an error, so that the writer can get on with other work.
RETRY_AFTER_S: Final = 1.0


class _HostUsage(Protocol):
    host: str
    taken: int
    bucket: Bucket


class _Backend(Protocol):
    def take(self, asks: Sequence[TokenRequest]) -> list[TokenGrant]:
        """Take tokens for several hosts at once."""


class SharedRateLimiter:
    """The writer thread's client for the shared token buckets.

    Args:
        backend: the backend that stores the buckets.
        where: its address, for logs and messages.
        clock: returns monotonic seconds.
    """

    def __init__(self, backend: _Backend, *, where: str, clock: Callable[[], float] = time.monotonic) -> None:
        self._backend: Final = backend
        self._clock: Final = clock
        self._retry_at: float | None = None
        self.where: Final = where

    def tokens(self, asks: Sequence[TokenRequest]) -> Tokens:
        """Take tokens for a group's grants."""
        replies: Sequence[TokenGrant | None] = self._take(asks) or [None] * len(asks)
        return Tokens(
            self.where, {request.host: reply for request, reply in zip(asks, replies, strict=True)}, asked=True
        )

    def _take(self, asks: Sequence[TokenRequest]) -> list[TokenGrant] | None:
        """Take tokens, or return None while the backend is unavailable."""
        now = self._clock()
        if self._retry_at is not None and now < self._retry_at:
            return None
        try:
            replies = self._backend.take(asks)
        except (QueueUnreachable, ConfigurationError) as exc:
            if self._retry_at is None:
                log.error("pacing_unreachable", address=self.where, reason=str(exc))
            self._retry_at = self._clock() + RETRY_AFTER_S
            return None
        if self._retry_at is not None:
            log.info("pacing_recovered", address=self.where)
            self._retry_at = None
        return replies


class TokensWanted(Exception):
    """Raised to roll back a group whose grants need tokens from the shared rate limiter."""

    def __init__(self, asks: Sequence[TokenRequest]) -> None:
        super().__init__(f"tokens needed for {len(asks)} hosts")
        self.asks: Final = asks


@attrs.frozen
class Tokens:
    """The tokens that the shared rate limiter issued for one group.

    Args:
        where: the limiter's address.
        given: the reply per host, or None if the limiter didn't respond. Hosts that are missing get no tokens.
        asked: False on the group's first attempt, before the limiter has been called.
    """

    where: str
    given: Mapping[str, TokenGrant | None] = attrs.field(factory=dict)
    asked: bool = False

    def limit(self, host: str) -> float:
        """Return the maximum number of grants for a host."""
        if not self.asked or host == EVERYWHERE:
            return math.inf
        reply = self.given.get(host)
        return 0 if reply is None else reply.taken

    def want(self, taken: Iterable[_HostUsage]) -> None:
        """Raise ``TokensWanted`` if the grants for these hosts need any tokens."""
        from swarm.queue.rate_limit import TokenRequest

        requests = [
            TokenRequest(
                host=usage.host, wanted=usage.taken, rate_per_s=usage.bucket.rate_per_s, burst=usage.bucket.burst
            )
            for usage in taken
            if usage.host != EVERYWHERE
        ]
        if requests:
            raise TokensWanted(requests)


@contextlib.asynccontextmanager
async def open_shared_rate_limiter(location: str | None) -> AsyncIterator[SharedRateLimiter | None]:
    """Connect to the shared rate limiter for the duration of the context. Yield None if none is configured.

    Raises:
        ConfigurationError: the location is invalid.
        QueueUnreachable: Redis doesn't respond. There is no fallback.
    """
    if location is None:
        yield None
        return
    from swarm.queue.rate_limit import open_rate_limiter

    backend = await asyncio.to_thread(open_rate_limiter, location, timeout_s=TIMEOUT_S)
    with backend:
        yield SharedRateLimiter(backend, where=backend.where.shown)
