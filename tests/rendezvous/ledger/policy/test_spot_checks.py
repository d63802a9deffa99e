"""Tests for spot check rates and penalties."""

from __future__ import annotations

import pytest

from rendezvous.ledger.policy.quarantine import CLEAN, HostRecord, effective_record
from rendezvous.ledger.policy.spot_checks import (
    BAN_S,
    WINDOW_S,
    Comparison,
    Sighting,
    Step,
    agree,
    check_rate,
    choose_step,
    compare,
    refetch_rate,
    should_ban,
    streak_after_failed_check,
    streak_after_outvoted,
)


@pytest.mark.parametrize(
    ("streak", "share"), [(0, 1.0), (9, 1.0), (10, 1.0), (11, 10 / 11), (100, 0.1), (500, 0.02), (501, 0.02)]
)
def test_check_rate_falls_with_streak(streak: int, share: float) -> None:
    assert check_rate(streak) == pytest.approx(share)


@pytest.mark.parametrize(("streak", "share"), [(0, 1.0), (29, 1.0), (30, 1 / 30), (50, 0.02), (100, 0.01), (101, 0.01)])
def test_refetch_rate_falls_with_streak(streak: int, share: float) -> None:
    assert refetch_rate(streak) == pytest.approx(share)


def test_results_agree_if_half_of_fields_match() -> None:
    tea = {"title": "a", "price": "b"}
    assert agree(tea, tea)
    assert agree({}, {})
    assert agree(tea, {"title": "a", "price": "changed"})
    assert agree(tea, {"title": "a"})
    assert not agree(tea, {"title": "b", "price": "a"})
    assert not agree(tea, {"title": "a", "price": "c", "stock": "d"})
    assert not agree(tea, {})


def see(history: str) -> list[Sighting]:
    """Parse fetches such as ``a1 b2``, in which workers a and b see versions 1 and 2. ``!`` is a portal's page."""
    return [
        Sighting(worker, {"title": version} if version == "!" else {"title": version, "price": version})
        for worker, version in history.split()
    ]


@pytest.mark.parametrize(
    ("history", "comparison"),
    [
        ("a1", Comparison()),
        ("a1 a1", Comparison()),
        ("a1 b2 a1", Comparison()),
        ("a1 b2 c3", Comparison()),
        ("a1 b1", Comparison(agreed=(0,))),
        ("a1 b2 c1", Comparison(agreed=(0,), outvoted=(1,))),
        ("a1 b2 a2", Comparison(agreed=(1,), outvoted=(0,))),
    ],
)
def test_only_another_worker_confirms_a_result(history: str, comparison: Comparison) -> None:
    *earlier, latest = see(history)
    assert compare(latest, earlier) == comparison


@pytest.mark.parametrize(
    ("history", "available", "step"),
    [
        ("a1", "a", Step.GIVE_UP),
        ("a1 a1", "ab", Step.ASK_OUTSIDER),
        ("a1 a1 a1", "ab", Step.GIVE_UP),
        ("a1 b2 a1 b2 a1", "ab", Step.ASK_PARTY),
        ("a1 b! a1 b! a1 b!", "abc", Step.GIVE_UP),
        ("a1 b2 a3 b4 a1", "ab", Step.ASK_PARTY),
        ("a1 b2 a3 a4", "ab", Step.ASK_PARTY),
        ("t1 b2 c3", "bc", Step.ACCEPT),
        ("t1 b2 c3 b4 c5 b6", "tbc", Step.ACCEPT),
        ("a1 b! a1", "abc", Step.ASK_OUTSIDER),
        ("a1 b!", "ab", Step.ASK_PARTY),
        ("a1 b!", "b", Step.GIVE_UP),
        ("a1 b! a1 b! a1 b!", "ab", Step.GIVE_UP),
        ("a1 b2 a1 b2 a1 b2", "ab", Step.GIVE_UP),
        ("a1 b2 a3", "ab", Step.ASK_PARTY),
        ("a1 b2 a3 b4", "ab", Step.ACCEPT),
        ("a1 b2 a3 b2", "ab", Step.ASK_PARTY),
        ("a1 b2 c3", "abc", Step.ACCEPT),
        ("a1 b2 c!", "abc", Step.ASK_PARTY),
        ("a1 b2 c! a3", "abc", Step.ACCEPT),
        ("t1 b2 c3", "tbc", Step.ASK_PARTY),
        ("t1 b2 c3 t4", "tbc", Step.ACCEPT),
        ("t! b1 t!", "tb", Step.ASK_PARTY),
    ],
)
def test_differing_fetches_are_accepted_only_if_the_page_changes(history: str, available: str, step: Step) -> None:
    assert choose_step(see(history), available=set(available), trusted={"t"}) is step


def test_outvoted_penalty_accumulates_up_to_limit() -> None:
    assert [streak_after_outvoted(streak) for streak in (100, 1, 0, -1, -39, -40, -41, -50)] == [
        *(-10, -10, -10, -11, -49, -50, -50, -50)
    ]
    assert refetch_rate(-5) == check_rate(-5) == 1


def test_parser_mismatch_halves_streak_and_fabrication_resets_it() -> None:
    assert [streak_after_failed_check(streak, may_be_misread=True) for streak in (100, 3, 1, 0, -5)] == [
        50,
        1,
        0,
        0,
        -5,
    ]
    assert [streak_after_failed_check(streak, may_be_misread=False) for streak in (100, 1, 0, -5)] == [0, 0, 0, -5]


def test_three_failed_checks_in_a_week_ban_for_a_month() -> None:
    assert [should_ban(failures) for failures in (2, 3, 4)] == [False, True, True]
    assert (WINDOW_S, BAN_S) == (7 * 24 * 3600, 30 * 24 * 3600)


def test_swarm_wide_quarantine_overrides_host_record() -> None:
    on_host, everywhere = HostRecord(held_until=50.0), HostRecord(quarantined_until=100.0, quarantines=1)
    records = {1: on_host, 9: everywhere}
    assert effective_record(records, 1, everywhere=9, now=99.0) is everywhere
    assert effective_record(records, 2, everywhere=9, now=99.0) is everywhere
    assert effective_record(records, 1, everywhere=9, now=100.0) is on_host
    assert effective_record(records, 1, everywhere=None, now=99.0) is on_host
    assert effective_record(records, 2, everywhere=8, now=99.0) == CLEAN
