"""How much is locked for a worker: its claim budget's worth, no more than its job has, topped up by halves."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from rendezvous.policy.budget import grow_budget
from rendezvous.policy.collateral import collateral_target_wei

REWARD = 10**15


def test_a_newcomer_gets_its_claim_budget_on_top_of_what_it_earned() -> None:
    target = collateral_target_wei(owed_wei=REWARD, held_wei=0, budget=32, reward_wei=REWARD, live=100)
    assert target == 33 * REWARD


def test_a_job_that_is_nearly_done_locks_no_more_than_it_has_left() -> None:
    assert collateral_target_wei(owed_wei=REWARD, held_wei=0, budget=16, reward_wei=REWARD, live=2) == 3 * REWARD
    assert collateral_target_wei(owed_wei=REWARD, held_wei=0, budget=16, reward_wei=REWARD, live=0) == REWARD


def test_it_is_topped_up_once_half_is_used() -> None:
    def ask(held: int) -> int | None:
        return collateral_target_wei(
            owed_wei=10 * REWARD, held_wei=held * REWARD, budget=16, reward_wei=REWARD, live=100
        )

    assert collateral_target_wei(owed_wei=0, held_wei=1, budget=1, reward_wei=3, live=1) is None, "in whole wei"
    assert ask(18) is None
    assert ask(17) == 110 * REWARD


def test_who_has_earned_much_gets_several_times_that_up_to_the_largest_budget() -> None:
    def ask(owed: int, *, budget: int = 16, live: int = 10_000) -> int | None:
        return collateral_target_wei(
            owed_wei=owed * REWARD, held_wei=owed * REWARD, budget=budget, reward_wei=REWARD, live=live
        )

    assert ask(2, budget=40) == 42 * REWARD
    assert ask(2, budget=41) == 43 * REWARD
    assert ask(3) == 63 * REWARD
    assert ask(25) == (25 + 500) * REWARD
    assert ask(26) == (26 + 512) * REWARD
    assert ask(64, live=100) == 164 * REWARD


def test_two_hundred_tasks_of_a_worker_take_two_fundings() -> None:
    held, fundings, budget, accepted = 0, 0, 16, 0
    for done in range(1, 201):
        accepted += 1
        if grow_budget(budget, accepted) != budget:
            budget, accepted = grow_budget(budget, accepted), 0
        target = collateral_target_wei(owed_wei=done, held_wei=held, budget=budget, reward_wei=1, live=10_000)
        if target is not None:
            held, fundings = target, fundings + 1
    assert fundings == 2


@given(
    st.integers(0, 10**24), st.integers(0, 10**24), st.integers(1, 1_000), st.integers(1, 10**20), st.integers(0, 10**6)
)
def test_what_is_owed_is_always_covered_and_the_root_never_risks_more_than_budget_earnings_and_job_allow(
    owed: int, held: int, budget: int, reward: int, live: int
) -> None:
    target = collateral_target_wei(owed_wei=owed, held_wei=held, budget=budget, reward_wei=reward, live=live)
    if target is None:
        assert held >= owed
    else:
        assert held < target
        assert owed <= target <= owed + max(budget * reward, min(20 * owed, 512 * reward))
        assert target <= owed + live * reward
