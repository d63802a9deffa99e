"""Tests for lease durations."""

from __future__ import annotations

from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rendezvous.ledger.policy.leases import (
    FIRST_LEASE_S,
    MAX_LEASE_S,
    MIN_LEASE_S,
    MIN_SAMPLES,
    bucket_of,
    lease_s,
    p95_s,
)


def test_default_lease_applies_until_enough_samples() -> None:
    assert lease_s({}) == FIRST_LEASE_S == 60.0
    assert lease_s({}, first_s=7.0) == 7.0
    assert lease_s({bucket_of(200.0): MIN_SAMPLES - 1}) == FIRST_LEASE_S
    assert lease_s({bucket_of(200.0): MIN_SAMPLES}) > 3 * 200.0


def test_lease_is_clamped() -> None:
    assert lease_s({bucket_of(0.001): 1000}) == MIN_LEASE_S == 15.0
    assert lease_s({bucket_of(3000.0): 1000}) == MAX_LEASE_S == 900.0


def test_lease_follows_95th_percentile() -> None:
    fast, slow = bucket_of(10.0), bucket_of(100.0)
    assert lease_s({fast: 90, slow: 10}) > 290.0
    assert lease_s({fast: 97, slow: 3}) < 34.0
    assert lease_s({bucket_of(5.0): 60, fast: 37, slow: 3}) < 34.0
    assert lease_s({fast: 95, slow: 5}) < 34.0, "the 95th of 100 tasks is fast"
    assert lease_s({fast: 94, slow: 6}) > 290.0


def test_bucket_boundaries() -> None:
    assert [bucket_of(duration_s) for duration_s in (0.0, 0.001, 0.00105, 0.00115, 1.0)] == [0, 0, 1, 2, 73]
    assert p95_s({10: 1}) == pytest.approx(0.001 * 1.1**10)
    assert p95_s({}) is None


@given(st.lists(st.floats(0.001, 3600.0), min_size=1, max_size=200))
def test_percentile_is_overestimated_by_at_most_ten_percent(durations: list[float]) -> None:
    counts = Counter(bucket_of(duration) for duration in durations)
    exact = sorted(durations)[-(-95 * len(durations) // 100) - 1]
    estimate = p95_s(counts)
    assert estimate is not None
    assert exact * 0.999999 <= estimate <= exact * 1.100001
