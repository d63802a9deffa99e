"""Which groups are split, and how."""

from types import SimpleNamespace

import pytest

from swarm.apps.programs.job.overdue import OverdueGroups, list_separators
from swarm.apps.programs.lanes.base import Group


def build_group(chunks, limit_s=0.1):
    return Group([SimpleNamespace(chunk=chunk, context=SimpleNamespace(name="f")) for chunk in chunks], limit_s)


def test_the_time_of_a_group_counts_once_it_has_a_process():
    overdue = OverdueGroups()
    first, second = build_group([1, 2]), build_group([3, 4])
    assert overdue.select([first, second], 1, now=0) == []
    assert overdue.select([first, second], 1, now=1) == [first]
    assert overdue.select([second], 1, now=2) == []
    assert overdue.select([second], 1, now=3) == [second]


@pytest.mark.parametrize(("chunks", "limit_s"), [([1], 0.1), ([1, 1], 0.1), ([1, 2], None)])
def test_calls_that_a_standard_pool_keeps_together_stay_together(chunks, limit_s):
    overdue = OverdueGroups()
    group = build_group(chunks, limit_s)
    assert [overdue.select([group], 1, now=now) for now in (0, 1000)] == [[], []]


def test_a_duration_that_the_function_has_shown_is_not_overdue():
    overdue = OverdueGroups()
    overdue.record_result(build_group([0]), 10)
    group = build_group([1, 2])
    assert [overdue.select([group], 1, now=now) for now in (0, 11, 20)] == [[], [], [group]]


def test_a_large_group_is_split_in_two_rounds():
    separators = list_separators(build_group(range(4000)))
    assert len(separators) <= 64
    assert list_separators(build_group(range(separators.step))) == range(separators.step)
