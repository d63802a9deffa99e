"""The rate limiter: a token bucket per host, shared by all workers.

Every grant takes one token, including the grant of a retry. A bucket is an immutable value that the ledger reads,
debits and writes back in the same transaction as the grant. A rate of 0 or infinity means unlimited.

A rendered page needs further requests, whose number is not known in advance. They are charged as the worker reports
them, which can leave the bucket in debt. No task is granted until the debt is repaid.
"""

from __future__ import annotations

import math
from typing import Final

import attrs

from swarm.model import Refusal, RefusalCode
from swarm.system.net.token_bucket import refill

#: The default rate limit per host.
HOST_RATE_PER_S: Final = 1.0
HOST_BURST: Final = 5.0
#: Each rate-limit response multiplies the host's rate by this factor.
SLOWDOWN: Final = 0.75
#: Slowdowns never reduce the rate below this.
MIN_SLOWED_RATE_PER_S: Final = 0.1
#: The full rate is restored after this long without another rate-limit response.
SLOWDOWN_S: Final = 60.0
#: A ledger time that is never reached, for hosts that are closed indefinitely.
FOREVER: Final = 1e12
#: The longest that reported requests can close a host, because workers are not trusted.
MAX_DEBT_S: Final = 900.0
#: Small refills accumulate rounding errors. Without this tolerance, a full bucket could be short of its last token.
_ROUNDING: Final = 1e-9


@attrs.frozen(kw_only=True)
class Bucket:
    """The rate limit state of one host. The attribute names match the ``hosts`` table.

    Args:
        tokens: the number of tokens at ``refilled_at``.
        refilled_at: the ledger time of the last refill.
        rate_per_s: the refill rate. 0 or infinity means unlimited.
        burst: the capacity.
        held_until: the end of a hold, during which no tasks are granted.
        held_why: the reason for the hold.
        paused: the operator has paused the host.
        unfinished: the number of grants in flight if the host has a crawl delay, otherwise None. Such a host gets one
            request at a time, and the delay (``1 / rate_per_s``) starts when that request finishes.
        share: a temporary factor on the rate, after a quarantine or a rate-limit response.
        share_until: the ledger time at which ``share`` stops applying.
    """

    tokens: float
    refilled_at: float
    rate_per_s: float
    burst: float
    held_until: float | None = None
    held_why: str | None = None
    paused: bool = False
    unfinished: int | None = None
    share: float = 1.0
    share_until: float = 0.0

    @property
    def unlimited(self) -> bool:
        return self.rate_per_s <= 0 or math.isinf(self.rate_per_s)


def effective_rate(bucket: Bucket, *, now: float) -> float:
    """Return the refill rate per second, including any temporary slowdown."""
    return bucket.rate_per_s * (bucket.share if now < bucket.share_until else 1.0)


def new_bucket(*, rate_per_s: float, burst: float, now: float) -> Bucket:
    """Return a full bucket. The burst is at least 1, because a smaller bucket would never hold a whole token."""
    burst = max(burst, 1.0)
    return Bucket(tokens=burst, refilled_at=now, rate_per_s=rate_per_s, burst=burst)


def tokens_now(bucket: Bucket, *, now: float) -> float:
    """Return the number of available tokens, or infinity if the bucket is unlimited."""
    if bucket.unlimited:
        return math.inf
    elapsed_s = now - bucket.refilled_at
    return (
        refill(bucket.tokens, elapsed_s=elapsed_s, rate_per_s=effective_rate(bucket, now=now), burst=bucket.burst)
        + _ROUNDING
    )


def compute_wait_s(bucket: Bucket, tokens: int, *, now: float) -> float:
    """Return the time until the bucket holds this many tokens, which is infinite if they exceed its burst."""
    missing = tokens - tokens_now(bucket, now=now)
    if missing <= 0:
        return 0.0
    return math.inf if tokens > bucket.burst else missing / effective_rate(bucket, now=now)


def take_tokens(bucket: Bucket, *, taken: int, now: float) -> Bucket:
    """Return the bucket refilled up to ``now``, less ``taken`` tokens. A negative ``taken`` returns tokens."""
    if bucket.unlimited:
        return bucket
    tokens = min(bucket.burst, max(-MAX_DEBT_S * bucket.rate_per_s, tokens_now(bucket, now=now) - taken))
    return attrs.evolve(bucket, tokens=tokens, refilled_at=_refill_time(bucket, now=now))


def _refill_time(bucket: Bucket, *, now: float) -> float:
    """Never move the refill time backwards, or a root with a slow clock would add the same tokens twice."""
    return max(bucket.refilled_at, now)


def update_in_flight(bucket: Bucket, *, started: int, finished: int, now: float) -> Bucket:
    """Update the grants in flight for a host with a crawl delay. A finished grant starts the delay."""
    unfinished = max(0, (bucket.unfinished or 0) + started - finished)
    if not finished:
        return attrs.evolve(bucket, unfinished=unfinished)
    return attrs.evolve(bucket, tokens=0.0, refilled_at=_refill_time(bucket, now=now), unfinished=unfinished)


def slow_down(bucket: Bucket, *, wait_s: float, now: float) -> Bucket:
    """Lower a host's rate after a rate-limit response that requested a delay of ``wait_s``."""
    if bucket.unlimited:
        return bucket
    current = effective_rate(bucket, now=now)
    lowered = min(current, max(current * SLOWDOWN, MIN_SLOWED_RATE_PER_S))
    return attrs.evolve(
        bucket,
        tokens=min(0.0, tokens_now(bucket, now=now)),
        refilled_at=_refill_time(bucket, now=now),
        share=lowered / bucket.rate_per_s,
        share_until=max(bucket.share_until, now + wait_s + SLOWDOWN_S),
    )


def check_swarm(bucket: Bucket, *, now: float) -> Refusal | None:
    """Reject all grants while the swarm-wide bucket is empty."""
    next_at = opens_at(bucket, now=now)
    if next_at is None:
        return None
    return Refusal(
        RefusalCode.SWARM_PACED,
        f"the swarm is limited to {bucket.rate_per_s:g} requests per second; next request in {next_at - now:.1f} s",
        retry_after_s=next_at - now,
    )


def opens_at(bucket: Bucket, *, now: float) -> float | None:
    """Return the ledger time at which the next grant is allowed, or None if it is allowed now."""
    if bucket.paused or bucket.unfinished:
        return FOREVER
    times = []
    if bucket.held_until is not None and bucket.held_until > now:
        times.append(bucket.held_until)
    tokens = tokens_now(bucket, now=now)
    if tokens < 1.0:
        times.append(_refill_time(bucket, now=now) + (1.0 - tokens) / effective_rate(bucket, now=now))
    return max(times, default=None)


def check_host(host: str, bucket: Bucket, *, now: float) -> Refusal | None:
    """Reject a grant if the host is paused, busy, on hold or out of tokens."""
    next_at = opens_at(bucket, now=now)
    if next_at is None:
        return None
    if bucket.paused:
        return Refusal(RefusalCode.PAUSED, f"host {host} is paused")
    if bucket.unfinished:
        return Refusal(
            RefusalCode.HOST_BUSY,
            f"{host} requires {1.0 / bucket.rate_per_s:g} s between requests; the delay starts when the "
            "current request finishes",
        )
    if bucket.held_until is not None and bucket.held_until > now:
        return Refusal(
            RefusalCode.HOST_HELD,
            f"requests to {host} are on hold for {next_at - now:.0f} s: {bucket.held_why}",
            retry_after_s=next_at - now,
        )
    rate_per_s = effective_rate(bucket, now=now)
    limit = f"{rate_per_s:g} request{'' if rate_per_s == 1 else 's'} per second"
    return Refusal(
        RefusalCode.HOST_PACED,
        f"{host} is limited to {limit}; next request in {next_at - now:.1f} s",
        retry_after_s=next_at - now,
    )
