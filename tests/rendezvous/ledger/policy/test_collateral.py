"""Tests for the collateral target of a payment channel."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rendezvous.ledger.policy.collateral import PACE_WINDOW_S, collateral_target_wei, estimate_share

REWARD = 10**15


def find_target(*, owed: int, held: int, recent: int, live: int = 10**6) -> int | None:
    """Apply the rule to amounts that are given in rewards."""
    target_wei = collateral_target_wei(
        owed_wei=owed * REWARD, held_wei=held * REWARD, recent_wei=recent * REWARD, reward_wei=REWARD, live=live
    )
    return None if target_wei is None else target_wei // REWARD


def test_newcomer_is_funded_for_a_few_hundred_tasks() -> None:
    assert find_target(owed=1, held=0, recent=1) == 257


def test_share_is_an_equal_part_of_the_remaining_tasks() -> None:
    assert estimate_share(149, workers=2, least=16) == 75
    assert estimate_share(149, workers=0, least=16) == 149
    assert estimate_share(149, workers=50, least=16) == 16
    assert estimate_share(3, workers=50, least=16) == 3


def test_collateral_is_capped_by_remaining_tasks() -> None:
    assert find_target(owed=1, held=0, recent=1, live=2) == 3
    assert find_target(owed=1, held=0, recent=1, live=0) == 1
    assert find_target(owed=1_000, held=1_000, recent=1_000, live=100) == 1_100


def test_channel_is_topped_up_when_less_than_a_quarter_remains() -> None:
    assert collateral_target_wei(owed_wei=0, held_wei=0, recent_wei=0, reward_wei=3, live=1) is None, "in whole wei"
    assert find_target(owed=10, held=35, recent=10, live=100) is None
    assert find_target(owed=10, held=34, recent=10, live=100) == 110
    assert find_target(owed=1_000, held=6_000, recent=1_000) is None
    assert find_target(owed=1_000, held=5_999, recent=1_000) == 21_000


@pytest.mark.parametrize(("recent", "collateral"), [(0, 256), (12, 256), (13, 260), (5_000, 100_000)])
def test_collateral_follows_recent_earnings(recent: int, collateral: int) -> None:
    assert find_target(owed=50_000, held=50_000, recent=recent) == 50_000 + collateral


def test_cheap_tasks_do_not_earn_collateral_for_expensive_ones() -> None:
    target = collateral_target_wei(owed_wei=10_000, held_wei=10_000, recent_wei=10_000, reward_wei=REWARD, live=10**6)
    assert target == 10_000 + 256 * REWARD


@pytest.mark.parametrize("tasks_per_s", [1, 20, 500])
@pytest.mark.parametrize("finality_s", [14, 180, 19 * 60])
def test_worker_at_a_steady_pace_never_waits(tasks_per_s: int, finality_s: int) -> None:
    recent = int(tasks_per_s * PACE_WINDOW_S)
    owed = recent
    held = find_target(owed=owed, held=owed, recent=recent, live=10**9)
    target = None
    final_at = 0
    for now in range(4 * 3_600):
        owed += tasks_per_s
        assert owed <= held
        if target is None:
            target = find_target(owed=owed, held=held, recent=recent, live=10**9)
            final_at = now + finality_s
        elif now >= final_at:
            held = target
            target = None


@pytest.mark.slow
@given(
    st.integers(0, 10**24),
    st.integers(0, 10**24),
    st.integers(0, 10**24),
    st.integers(1, 10**20),
    st.integers(0, 10**6),
)
def test_target_covers_debt_and_stays_within_limits(owed: int, held: int, recent: int, reward: int, live: int) -> None:
    target = collateral_target_wei(owed_wei=owed, held_wei=held, recent_wei=recent, reward_wei=reward, live=live)
    if target is None:
        assert held >= owed
    else:
        assert held < target
        assert owed <= target <= owed + max(256 * reward, 20 * recent)
        assert target <= owed + live * reward
