"""How many results of a worker are looked at, and when it gets no more work."""

from __future__ import annotations

import pytest

from rendezvous.policy.quarantine import CLEAN, HostRecord, effective_record
from rendezvous.policy.spot_checks import (
    BAN_S,
    WINDOW_S,
    Comparison,
    agree,
    check_rate,
    compare,
    is_suspect,
    refetch_rate,
    should_ban,
    streak_after_failed_check,
    streak_after_outvoted,
)


@pytest.mark.parametrize(
    ("found_right", "share"), [(0, 1.0), (9, 1.0), (10, 1.0), (11, 10 / 11), (100, 0.1), (500, 0.02), (501, 0.02)]
)
def test_the_longer_a_worker_was_right_the_fewer_of_its_results_are_looked_at(found_right: int, share: float) -> None:
    assert check_rate(found_right) == pytest.approx(share)


@pytest.mark.parametrize(
    ("found_right", "share"), [(0, 1.0), (9, 1.0), (10, 0.1), (50, 0.02), (100, 0.01), (101, 0.01)]
)
def test_a_tenth_of_them_is_fetched_by_a_second_worker(found_right: int, share: float) -> None:
    assert refetch_rate(found_right) == pytest.approx(share)


def test_two_workers_saw_the_same_page_where_half_of_its_fields_are_the_same() -> None:
    tea = {"title": "a", "price": "b"}
    assert agree(tea, tea)
    assert agree({}, {})
    assert agree(tea, {"title": "a", "price": "changed"})
    assert agree(tea, {"title": "a"})
    assert not agree(tea, {"title": "b", "price": "a"})
    assert not agree(tea, {"title": "a", "price": "c", "stock": "d"})
    assert not agree(tea, {})


def test_what_two_workers_saw_counts_and_a_page_that_always_changes_is_nobodys_fault() -> None:
    one, two, three = {"title": "a"}, {"title": "b"}, {"title": "c"}
    assert compare(one, []) == Comparison()
    assert compare(one, [one]) == Comparison(agreed=(0,))
    assert compare(two, [one]) == Comparison(is_open=True)
    assert compare(one, [one, two]) == Comparison(agreed=(0,), outvoted=(1,))
    assert compare(two, [one, two]) == Comparison(agreed=(1,), outvoted=(0,))
    assert compare(three, [one, two]) == Comparison()


def test_who_is_alone_with_a_page_has_to_be_right_five_times_more_each_time() -> None:
    assert [streak_after_outvoted(right) for right in (100, 1, 0, -1, -44, -45, -46, -50)] == [
        *(-5, -5, -5, -6, -49, -50, -50, -50)
    ]
    assert refetch_rate(-5) == check_rate(-5) == 1
    assert [is_suspect(right) for right in (-1, 0, 1)] == [True, False, False]


def test_who_misread_a_page_is_known_half_as_well_and_who_invented_one_not_at_all() -> None:
    assert [streak_after_failed_check(right, may_be_misread=True) for right in (100, 3, 1, 0, -5)] == [50, 1, 0, 0, -5]
    assert [streak_after_failed_check(right, may_be_misread=False) for right in (100, 1, 0, -5)] == [0, 0, 0, -5]


def test_three_refuted_results_in_a_week_cost_a_month() -> None:
    assert [should_ban(refuted) for refuted in (2, 3, 4)] == [False, True, True]
    assert (WINDOW_S, BAN_S) == (7 * 24 * 3600, 30 * 24 * 3600)


def test_a_quarantine_everywhere_comes_before_what_is_held_against_a_worker_on_a_host() -> None:
    there, everywhere = HostRecord(held_until=50.0), HostRecord(quarantined_until=100.0, quarantines=1)
    records = {1: there, 9: everywhere}
    assert effective_record(records, 1, everywhere=9, now=99.0) is everywhere
    assert effective_record(records, 2, everywhere=9, now=99.0) is everywhere
    assert effective_record(records, 1, everywhere=9, now=100.0) is there
    assert effective_record(records, 1, everywhere=None, now=99.0) is there
    assert effective_record(records, 2, everywhere=8, now=99.0) == CLEAN
