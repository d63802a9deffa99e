"""Per-host token buckets in Redis, which let several swarms and other crawlers share a rate limit.

    with open_rate_limiter("redis://127.0.0.1:6379/0") as limiter:
        limiter.wait("example.com", rate_per_s=1.0, burst=5.0)
        fetch("https://example.com/")

As in the root, a bucket starts full and refills at ``rate_per_s`` up to ``burst``, and each request costs one token.
Only the Redis server's clock is used, so clock skew between clients does not matter.

A bucket is the hash ``{prefix}:{host}``, with the fields ``tokens`` and ``at`` (Unix microseconds). It expires once it
would be full again, and a corrupt bucket is reset to empty. The limiter fails closed: it grants no tokens while Redis
is unreachable or sends invalid responses.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Final

import attrs

from swarm.queue.port import ClosingMixin
from swarm.queue.redis_link import RedisUrl, TimeoutExecutor, connect, read_redis_url, translate_errors

if TYPE_CHECKING:
    from redis.commands.core import Script

DEFAULT_PREFIX: Final = "swarm:pace"
#: The query parameters allowed in the URL.
OPTIONS: Final = ("prefix",)
TIMEOUT_S: Final = 5.0
#: Additional callers block.
MAX_CONCURRENT_CALLS: Final = 8

#: KEYS: one bucket per host. ARGV, per bucket: tokens wanted, rate per second, burst. Returns, per bucket: tokens
#: granted, tokens left, server time in Unix seconds.
_TAKE: Final = """
local clock = redis.call('TIME')
local now = clock[1] * 1000000 + clock[2]
local replies = {}
for i, key in ipairs(KEYS) do
  local wanted, rate, burst = tonumber(ARGV[3 * i - 2]), tonumber(ARGV[3 * i - 1]), tonumber(ARGV[3 * i])
  local bucket = redis.call('HMGET', key, 'tokens', 'at')
  local tokens = burst
  if bucket[1] or bucket[2] then
    local stored, at = tonumber(bucket[1] or ''), tonumber(bucket[2] or '')
    if stored and at and stored >= 0 and at >= 0 then
      tokens = math.min(burst, stored + math.max(0, now - at) / 1000000 * rate) + 1e-9
    else
      tokens = 0
    end
  end
  local granted = math.min(wanted, math.floor(tokens))
  if granted < 0 then granted = 0 end
  tokens = math.max(0, tokens - granted)
  redis.call('HSET', key, 'tokens', string.format('%.17g', tokens), 'at', string.format('%.0f', now))
  redis.call('PEXPIRE', key, math.ceil((burst - tokens) / rate * 1000) + 1000)
  replies[i] = {granted, string.format('%.17g', tokens), string.format('%.6f', now / 1000000)}
end
return replies
"""


@attrs.frozen(kw_only=True)
class TokenRequest:
    """A request for tokens from one host's bucket.

    Args:
        host: the host name, as it appears in URLs.
        wanted: the number of tokens.
        rate_per_s: the refill rate, greater than 0.
        burst: the bucket's capacity, at least 1.
    """

    host: str
    wanted: int
    rate_per_s: float
    burst: float


@attrs.frozen(kw_only=True)
class TokenGrant:
    """The result of a token request.

    Args:
        taken: the number of tokens granted, which may be fewer than requested.
        left: the number of tokens remaining.
        at: the Redis server's time, in Unix seconds.
    """

    taken: int
    left: float
    at: float


class RedisRateLimiter(ClosingMixin):
    """A per-host rate limiter backed by Redis. Use it as a context manager, or call ``close``.

    Args:
        where: the Redis server. Redis Cluster is not supported, because one script updates several buckets.
        prefix: the key prefix. Clients with the same prefix share their limits.
        timeout_s: the total timeout per call, including connecting and reading the response.
    """

    def __init__(self, where: RedisUrl, *, prefix: str = DEFAULT_PREFIX, timeout_s: float = TIMEOUT_S) -> None:
        self.where: Final = where
        self._prefix: Final = prefix
        self._redis: Final = connect(where, timeout_s=timeout_s)
        self._calls: Final = TimeoutExecutor(self._redis, where, limit_s=timeout_s, at_once=MAX_CONCURRENT_CALLS)
        self._script: Final[Script] = self._redis.register_script(_TAKE)

    def close(self) -> None:
        """Close the connections."""
        self._calls.close()

    def check(self) -> None:
        """Raise ``QueueUnreachable`` if Redis does not respond or rejects the credentials."""
        with translate_errors(self.where):
            self._calls.run(self._redis.ping)

    def take(self, requests: Sequence[TokenRequest]) -> list[TokenGrant]:
        """Take the available tokens for several hosts in one round trip, without waiting.

        Raises:
            QueueUnreachable: Redis sent no valid response. The tokens may or may not have been taken.
            ClosedError: the limiter is closed.
        """
        if not requests:
            return []
        arguments: list[Any] = []
        for request in requests:
            arguments += [request.wanted, repr(float(request.rate_per_s)), repr(float(max(1.0, request.burst)))]
        with translate_errors(self.where):
            keys = [f"{self._prefix}:{request.host}" for request in requests]
            replies = self._calls.run(lambda: self._script(keys=keys, args=arguments))
            return [_parse_reply(request, *reply) for request, reply in zip(requests, replies, strict=True)]

    def wait(
        self,
        host: str,
        *,
        rate_per_s: float,
        burst: float = 1.0,
        sleep: Callable[[float], None] = time.sleep,
    ) -> None:
        """Block until one request to a host is allowed.

        Args:
            host: the host name, as it appears in URLs.
            rate_per_s: the sustained rate, in requests per second.
            burst: the number of requests allowed at once after an idle period.
            sleep: the function used to wait.

        Raises:
            QueueUnreachable: Redis did not respond.
            ClosedError: the limiter was closed before or during the call.
        """
        while True:
            (grant,) = self.take([TokenRequest(host=host, wanted=1, rate_per_s=rate_per_s, burst=burst)])
            if grant.taken:
                return
            sleep((1.0 - grant.left) / rate_per_s)


def _parse_reply(request: TokenRequest, taken: Any, left: Any, at: Any) -> TokenGrant:
    """Parse the script's reply for one bucket. Raise ``ValueError`` if the numbers are impossible."""
    grant = TokenGrant(taken=int(taken), left=float(left), at=float(at))
    if not (
        0 <= grant.taken <= request.wanted and 0.0 <= grant.left <= max(1.0, request.burst) + 1e-6 and grant.at >= 0.0
    ):
        raise ValueError(f"{grant.taken} of {request.wanted} tokens, {grant.left} left")
    return grant


def open_rate_limiter(location: str, *, timeout_s: float = TIMEOUT_S) -> RedisRateLimiter:
    """Open a shared rate limiter and check the connection.

    Args:
        location: ``redis://HOST:PORT/DB[?prefix=NAME]``.
        timeout_s: the total timeout per call, in seconds.

    Raises:
        ConfigurationError: the location is invalid.
        QueueUnreachable: Redis did not respond.
    """
    where = read_redis_url(location, known=OPTIONS)
    limiter = RedisRateLimiter(where, prefix=where.options.get("prefix") or DEFAULT_PREFIX, timeout_s=timeout_s)
    try:
        limiter.check()
    except BaseException:
        limiter.close()
        raise
    return limiter
