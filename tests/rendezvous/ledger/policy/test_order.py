"""Tests for task ranks and tier shares."""

from __future__ import annotations

from collections import Counter

from hypothesis import given
from hypothesis import strategies as st

from rendezvous.ledger.policy.order import AGEING_S, TIER_SHARES, Shares, rank


def test_higher_priority_ranks_first() -> None:
    assert rank(9, 1_000.0) < rank(5, 1_000.0) < rank(0, 1_000.0)


def test_old_task_overtakes_any_priority() -> None:
    assert rank(0, 0.0) > rank(9, 9 * AGEING_S - 1)
    assert rank(0, 0.0) < rank(9, 9 * AGEING_S + 1)


@given(st.integers(0, 9), st.integers(0, 9), st.floats(0, 1e9), st.floats(0, 1e9))
def test_rank_is_monotonic_in_age_and_priority(priority: int, other: int, created_at: float, later_s: float) -> None:
    assert rank(priority, created_at) <= rank(priority, created_at + later_s)
    if priority > other:
        assert rank(priority, created_at) < rank(other, created_at)


def served(shares: Shares, times: int, *tiers: str) -> Counter[str]:
    counts: Counter[str] = Counter()
    for _ in range(times):
        tier = shares.next(tiers)
        shares.served(tier)
        counts[tier] += 1
    return counts


def test_contended_grants_are_shared_seventy_to_thirty() -> None:
    assert served(Shares(TIER_SHARES), 1_000, "interactive", "bulk") == {"interactive": 700, "bulk": 300}


def test_shares_are_relative_and_zero_means_smallest() -> None:
    assert served(Shares({"a": 0.75, "b": 0.25}), 400, "a", "b") == {"a": 300, "b": 100}
    assert served(Shares({"a": 2.0, "b": 1.0, "c": 0.0}), 400, "a", "b", "c") == {"a": 200, "b": 100, "c": 100}
    assert served(Shares({}), 100, "a", "b") == {"a": 50, "b": 50}


def test_larger_share_wins_ties() -> None:
    assert Shares(TIER_SHARES).next(("bulk", "interactive")) == "interactive"


def test_idle_tier_accumulates_no_credit() -> None:
    shares = Shares(TIER_SHARES)
    assert served(shares, 500, "bulk") == {"bulk": 500}
    after = served(shares, 100, "interactive", "bulk")
    assert 69 <= after["interactive"] <= 71, "uncontended grants do not count against bulk"


def test_occasional_tier_is_served_immediately() -> None:
    shares = Shares(TIER_SHARES)
    for _ in range(50):
        assert served(shares, 5, "bulk") == {"bulk": 5}
        assert shares.next(("interactive", "bulk")) == "interactive"
        shares.served("interactive")


def test_unlisted_tier_gets_smallest_share() -> None:
    counts = served(Shares(TIER_SHARES), 1_300, "interactive", "bulk", "other")
    assert counts == {"interactive": 700, "bulk": 300, "other": 300}


@given(st.lists(st.sampled_from(["a", "b", "c"]), min_size=1, max_size=50))
def test_no_tier_starves(others: list[str]) -> None:
    shares = Shares({"a": 6.0, "b": 3.0, "c": 1.0})
    for tier in others:
        shares.served(tier)
    waited = 0
    while shares.next(("a", "b", "c")) != "c":
        shares.served(shares.next(("a", "b", "c")))
        waited += 1
        assert waited <= 10 + len(others) * 10


def test_unlisted_tiers_are_bounded_and_do_not_affect_listed_tiers() -> None:
    shares = Shares(TIER_SHARES)
    served(shares, 100, "interactive", "bulk")
    for number in range(5_000):
        shares.served(f"tier-{number}")
    assert len(shares) <= 1_002
    assert served(shares, 1_000, "interactive", "bulk") == {"interactive": 700, "bulk": 300}


def test_unlisted_tiers_are_evicted_at_limit() -> None:
    shares = Shares(TIER_SHARES)
    served(shares, 10, "interactive", "bulk")
    for number in range(1_000):
        shares.served(f"tier-{number}")
    shares.served("tier-7")
    assert len(shares) == 1_002
    shares.served("one-more")
    assert len(shares) == 3, "the listed tiers and the newest remain"
