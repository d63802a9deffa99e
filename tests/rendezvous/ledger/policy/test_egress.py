"""Tests for network rules and claim budgets."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rendezvous.ledger.policy.budget import MAX_BUDGET, NEWCOMER_BUDGET, check_budget, grow_budget, shrink_budget
from rendezvous.ledger.policy.egress import Flag, are_different_networks, check_anti_affinity, check_egress, prefix_of
from swarm.model import RefusalCode


@pytest.mark.parametrize(
    ("address", "prefix"),
    [
        ("192.0.2.77", "192.0.2.0/24"),
        ("::ffff:192.0.2.77", "192.0.2.0/24"),
        ("2001:db8:1:2::3", "2001:db8:1::/48"),
        ("fe80::1%eth0", "fe80::/48"),
        ("192.0.2.77%eth0", "192.0.2.0/24"),
        ("", None),
        (None, None),
        ("unix:", None),
        ("example.org", None),
    ],
)
def test_prefix_of_address(address: str | None, prefix: str | None) -> None:
    assert prefix_of(address) == prefix


@pytest.mark.slow
@given(st.text())
def test_prefix_of_accepts_any_text(address: str) -> None:
    prefix_of(address)


def test_only_known_prefixes_differ() -> None:
    assert are_different_networks("192.0.2.0/24", "198.51.100.0/24")
    assert not are_different_networks("192.0.2.0/24", "192.0.2.0/24")
    assert not are_different_networks(None, "192.0.2.0/24")
    assert not are_different_networks(None, None)


def test_flagged_network_is_rejected_until_flag_expires() -> None:
    flag = Flag(until=60.0, why="2 of its workers are quarantined there")
    refusal = check_egress(flag, "site.test", "192.0.2.0/24", now=10.0)
    assert refusal is not None
    assert (refusal.code, refusal.retry_after_s) == (RefusalCode.EGRESS_FLAGGED, 50.0)
    assert refusal.message == (
        "network 192.0.2.0/24 is excluded from site.test for another 50 s: 2 of its workers are quarantined there"
    )
    assert refusal.details == {"host": "site.test", "prefix": "192.0.2.0/24"}
    assert check_egress(flag, "site.test", "192.0.2.0/24", now=60.0) is None
    assert check_egress(None, "site.test", "192.0.2.0/24", now=0.0) is None


def test_anti_affinity_rejects_second_worker_in_network() -> None:
    refusal = check_anti_affinity("site.test", "192.0.2.0/24", crowded=True)
    assert refusal is not None
    assert refusal.code is RefusalCode.PREFIX_TAKEN
    assert refusal.message == (
        "site.test is limited to one worker per network, and another worker in 192.0.2.0/24 has a task there"
    )
    assert refusal.details == {"host": "site.test", "prefix": "192.0.2.0/24"}
    assert check_anti_affinity("site.test", "192.0.2.0/24", crowded=False) is None


def test_budget_doubles_and_halves() -> None:
    assert grow_budget(NEWCOMER_BUDGET, NEWCOMER_BUDGET - 1) == NEWCOMER_BUDGET
    assert grow_budget(NEWCOMER_BUDGET, NEWCOMER_BUDGET) == 2 * NEWCOMER_BUDGET
    assert shrink_budget(NEWCOMER_BUDGET) == NEWCOMER_BUDGET // 2
    assert shrink_budget(5) == 2, "rounds down"


@given(st.lists(st.booleans(), max_size=200))
def test_budget_stays_in_bounds_and_can_recover(steps: list[bool]) -> None:
    budget = NEWCOMER_BUDGET
    for accepted in steps:
        budget = grow_budget(budget, budget) if accepted else shrink_budget(budget)
        assert 1 <= budget <= MAX_BUDGET
    assert grow_budget(budget, budget) > budget or budget == MAX_BUDGET


def test_worker_at_budget_is_rejected() -> None:
    refusal = check_budget(16, 16)
    assert refusal is not None
    assert (refusal.code, refusal.details) == (RefusalCode.CLAIM_BUDGET, {"held": 16, "budget": 16})
    assert refusal.message.startswith("this worker holds 16 tasks and its limit is 16; ")
    assert check_budget(15, 16) is None
    assert check_budget(1_000, None) is None
