"""Tests for the per-host token bucket."""

from __future__ import annotations

import math

import attrs
import pytest
from hypothesis import given
from hypothesis import strategies as st

from rendezvous.ledger.policy.rate_limit import (
    FOREVER,
    check_host,
    check_swarm,
    effective_rate,
    new_bucket,
    opens_at,
    slow_down,
    take_tokens,
    tokens_now,
    update_in_flight,
)
from swarm.model import RefusalCode

NOW = 1_000_000_000.0


def test_bucket_allows_burst_then_steady_rate() -> None:
    bucket = new_bucket(rate_per_s=1.0, burst=5.0, now=NOW)
    bucket = take_tokens(bucket, taken=5, now=NOW)
    refusal = check_host("site.test", bucket, now=NOW)
    assert refusal is not None
    assert refusal.code is RefusalCode.HOST_PACED
    assert refusal.retry_after_s == pytest.approx(1.0)
    assert refusal.message == "site.test is limited to 1 request per second; next request in 1.0 s"
    assert check_host("site.test", bucket, now=NOW + 1.0) is None


def test_tokens_are_capped_at_burst() -> None:
    bucket = take_tokens(new_bucket(rate_per_s=1.0, burst=5.0, now=NOW), taken=1, now=NOW)
    assert tokens_now(bucket, now=NOW + 1e6) == pytest.approx(5.0)


@pytest.mark.parametrize("rate", [0.0, math.inf])
def test_zero_or_infinite_rate_is_unlimited(rate: float) -> None:
    bucket = take_tokens(new_bucket(rate_per_s=rate, burst=1.0, now=NOW), taken=1000, now=NOW)
    assert opens_at(bucket, now=NOW) is None


def test_hold_reports_reason_and_duration() -> None:
    bucket = attrs.evolve(
        new_bucket(rate_per_s=0.0, burst=1.0, now=NOW), held_until=NOW + 30.0, held_why="its robots.txt can't be read"
    )
    refusal = check_host("site.test", bucket, now=NOW)
    assert refusal is not None
    assert (refusal.code, refusal.retry_after_s) == (RefusalCode.HOST_HELD, 30.0)
    assert refusal.message == "requests to site.test are on hold for 30 s: its robots.txt can't be read"
    assert check_host("site.test", bucket, now=NOW + 30.0) is None


def test_expired_hold_is_ignored() -> None:
    bucket = attrs.evolve(new_bucket(rate_per_s=1.0, burst=1.0, now=NOW), tokens=0.0, held_until=NOW, held_why="over")
    refusal = check_host("site.test", bucket, now=NOW)
    assert refusal is not None
    assert refusal.code is RefusalCode.HOST_PACED


def test_fractional_tokens_and_rounding_tolerance() -> None:
    bucket = new_bucket(rate_per_s=1.0, burst=1.0, now=NOW)
    assert opens_at(attrs.evolve(bucket, tokens=0.25), now=NOW) == pytest.approx(NOW + 0.75, abs=1e-3)
    assert opens_at(attrs.evolve(bucket, tokens=1.0 - 1e-9), now=NOW) is None


def test_burst_is_at_least_one() -> None:
    assert opens_at(new_bucket(rate_per_s=0.1, burst=0.0, now=NOW), now=NOW) is None


@given(
    rate=st.floats(0.01, 100.0),
    burst=st.floats(1.0, 20.0),
    steps=st.lists(st.floats(0.0, 5.0), max_size=60),
)
def test_grants_never_exceed_burst_plus_rate_times_time(rate: float, burst: float, steps: list[float]) -> None:
    now, granted = NOW, 0
    bucket = new_bucket(rate_per_s=rate, burst=burst, now=now)
    for step in steps:
        now += step
        while opens_at(bucket, now=now) is None:
            bucket = take_tokens(bucket, taken=1, now=now)
            granted += 1
        assert granted <= burst + rate * (now - NOW) + 1e-3


@given(rate=st.floats(0.001, 1000.0), taken=st.integers(1, 5), passed=st.floats(0.0, 10.0))
def test_bucket_is_open_at_predicted_time(rate: float, taken: int, passed: float) -> None:
    bucket = take_tokens(new_bucket(rate_per_s=rate, burst=5.0, now=NOW), taken=taken, now=NOW)
    opening = opens_at(bucket, now=NOW + passed)
    if opening is not None:
        assert opens_at(bucket, now=opening + 1e-6) is None


def test_crawl_delay_starts_when_request_finishes() -> None:
    bucket = attrs.evolve(new_bucket(rate_per_s=0.5, burst=1.0, now=NOW), unfinished=0)
    assert opens_at(bucket, now=NOW) is None
    in_flight = update_in_flight(take_tokens(bucket, taken=1, now=NOW), started=1, finished=0, now=NOW)
    assert opens_at(in_flight, now=NOW + 1_000.0) == FOREVER
    refusal = check_host("site.test", in_flight, now=NOW + 1_000.0)
    assert refusal is not None
    assert refusal.code is RefusalCode.HOST_BUSY
    assert refusal.message == (
        "site.test requires 2 s between requests; the delay starts when the current request finishes"
    )
    finished = update_in_flight(in_flight, started=0, finished=1, now=NOW + 1_000.0)
    assert opens_at(finished, now=NOW + 1_000.0) == pytest.approx(NOW + 1_002.0)
    assert check_host("site.test", finished, now=NOW + 1_002.0) is None
    assert finished.unfinished == 0, "the crawl delay still applies"


def test_crawl_delay_waits_for_all_requests_and_ignores_burst() -> None:
    bucket = attrs.evolve(new_bucket(rate_per_s=0.5, burst=5.0, now=NOW), unfinished=0)
    two = update_in_flight(bucket, started=2, finished=0, now=NOW)
    one = update_in_flight(two, started=0, finished=1, now=NOW + 1.0)
    assert opens_at(one, now=NOW + 1_000.0) == FOREVER
    none = update_in_flight(one, started=0, finished=1, now=NOW + 10.0)
    assert opens_at(none, now=NOW + 10.0) == pytest.approx(NOW + 12.0)


def test_reduced_rate_expires() -> None:
    bucket = attrs.evolve(new_bucket(rate_per_s=2.0, burst=1.0, now=NOW), share=0.5, share_until=NOW + 10.0)
    assert effective_rate(bucket, now=NOW) == 1.0
    assert effective_rate(bucket, now=NOW + 10.0) == 2.0
    empty = take_tokens(bucket, taken=1, now=NOW)
    assert opens_at(empty, now=NOW) == pytest.approx(NOW + 1.0)


def test_paused_host_never_opens() -> None:
    bucket = attrs.evolve(new_bucket(rate_per_s=0.0, burst=1.0, now=NOW), paused=True)
    assert opens_at(bucket, now=NOW) == FOREVER
    refusal = check_host("site.test", bucket, now=NOW)
    assert refusal is not None
    assert refusal.code is RefusalCode.PAUSED
    assert refusal.message == "host site.test is paused"


def test_swarm_limit_reports_retry_after() -> None:
    bucket = new_bucket(rate_per_s=2.0, burst=1.0, now=NOW)
    assert check_swarm(bucket, now=NOW) is None
    refusal = check_swarm(take_tokens(bucket, taken=1, now=NOW), now=NOW)
    assert refusal is not None
    assert (refusal.code, refusal.retry_after_s) == (RefusalCode.SWARM_PACED, pytest.approx(0.5))
    assert refusal.message == "the swarm is limited to 2 requests per second; next request in 0.5 s"


def test_clock_skew_does_not_add_tokens() -> None:
    ahead, behind = NOW + 30.0, NOW
    bucket = take_tokens(new_bucket(rate_per_s=1.0, burst=5.0, now=ahead), taken=5, now=ahead)
    bucket = take_tokens(bucket, taken=0, now=behind)
    assert tokens_now(bucket, now=behind) < 1.0
    assert tokens_now(bucket, now=ahead) < 1.0
    assert opens_at(bucket, now=behind) == pytest.approx(ahead + 1.0)


def test_clock_skew_does_not_shorten_crawl_delay() -> None:
    ahead, behind = NOW + 30.0, NOW
    bucket = attrs.evolve(new_bucket(rate_per_s=0.5, burst=1.0, now=behind), unfinished=1)
    bucket = update_in_flight(bucket, started=0, finished=1, now=ahead)
    bucket = update_in_flight(attrs.evolve(bucket, unfinished=1), started=0, finished=1, now=behind)
    assert opens_at(bucket, now=ahead) == pytest.approx(ahead + 2.0)


def test_message_uses_plural_for_higher_rates() -> None:
    bucket = take_tokens(new_bucket(rate_per_s=2.0, burst=5.0, now=NOW), taken=5, now=NOW)
    refusal = check_host("site.test", bucket, now=NOW)
    assert refusal is not None
    assert refusal.message == "site.test is limited to 2 requests per second; next request in 0.5 s"


@pytest.mark.parametrize(("rate", "once", "twice"), [(16, 12, 9), (0.12, 0.1, 0.1), (0.05, 0.05, 0.05)])
def test_rate_limits_lower_the_rate_for_a_minute_after_the_wait(rate: float, once: float, twice: float) -> None:
    bucket = slow_down(new_bucket(rate_per_s=rate, burst=5, now=0.0), wait_s=30.0, now=100.0)
    assert opens_at(bucket, now=100.0) == pytest.approx(100 + 1 / once)

    bucket = slow_down(bucket, wait_s=2.0, now=110.0)
    assert effective_rate(bucket, now=189.5) == pytest.approx(twice)
    assert effective_rate(bucket, now=190.0) == rate


def test_an_unlimited_host_has_no_rate_to_lower() -> None:
    bucket = new_bucket(rate_per_s=0, burst=5, now=0.0)
    assert slow_down(bucket, wait_s=2.0, now=1.0) == bucket
