"""Tests for the collateral target of a payment channel."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rendezvous.ledger.policy.budget import grow_budget
from rendezvous.ledger.policy.collateral import collateral_target_wei, estimate_share

REWARD = 10**15


def test_newcomer_is_funded_for_a_few_hundred_tasks() -> None:
    target = collateral_target_wei(owed_wei=REWARD, held_wei=0, budget=16, reward_wei=REWARD, live=10_000)
    assert target == 257 * REWARD


def test_share_is_an_equal_part_of_the_remaining_tasks() -> None:
    assert estimate_share(149, workers=2, least=16) == 75
    assert estimate_share(149, workers=0, least=16) == 149
    assert estimate_share(149, workers=50, least=16) == 16
    assert estimate_share(3, workers=50, least=16) == 3


def test_collateral_is_capped_by_remaining_tasks() -> None:
    assert collateral_target_wei(owed_wei=REWARD, held_wei=0, budget=16, reward_wei=REWARD, live=2) == 3 * REWARD
    assert collateral_target_wei(owed_wei=REWARD, held_wei=0, budget=16, reward_wei=REWARD, live=0) == REWARD


def test_channel_is_topped_up_when_half_is_used() -> None:
    def target_for(held: int) -> int | None:
        return collateral_target_wei(
            owed_wei=10 * REWARD, held_wei=held * REWARD, budget=16, reward_wei=REWARD, live=100
        )

    assert collateral_target_wei(owed_wei=0, held_wei=1, budget=1, reward_wei=3, live=1) is None, "in whole wei"
    assert target_for(18) is None
    assert target_for(17) == 110 * REWARD


def test_collateral_grows_with_earnings_up_to_max_budget() -> None:
    def target_for(owed: int, *, budget: int = 16, live: int = 10_000) -> int | None:
        return collateral_target_wei(
            owed_wei=owed * REWARD, held_wei=owed * REWARD, budget=budget, reward_wei=REWARD, live=live
        )

    assert target_for(2, budget=256) == (2 + 256) * REWARD
    assert target_for(2, budget=257) == (2 + 257) * REWARD
    assert target_for(13) == (13 + 260) * REWARD
    assert target_for(25) == (25 + 500) * REWARD
    assert target_for(26) == (26 + 512) * REWARD
    assert target_for(64, live=100) == 164 * REWARD


def test_small_job_needs_one_deposit() -> None:
    held, deposits, budget, accepted = 0, 0, 16, 0
    for done in range(1, 191):
        accepted += 1
        if grow_budget(budget, accepted) != budget:
            budget, accepted = grow_budget(budget, accepted), 0
        target = collateral_target_wei(owed_wei=done, held_wei=held, budget=budget, reward_wei=1, live=10_000)
        if target is not None:
            held, deposits = target, deposits + 1
    assert deposits == 1


@pytest.mark.slow
@given(
    st.integers(0, 10**24), st.integers(0, 10**24), st.integers(1, 1_000), st.integers(1, 10**20), st.integers(0, 10**6)
)
def test_target_covers_debt_and_stays_within_limits(owed: int, held: int, budget: int, reward: int, live: int) -> None:
    target = collateral_target_wei(owed_wei=owed, held_wei=held, budget=budget, reward_wei=reward, live=live)
    if target is None:
        assert held >= owed
    else:
        assert held < target
        assert owed <= target <= owed + max(budget * reward, 256 * reward, min(20 * owed, 512 * reward))
        assert target <= owed + live * reward
