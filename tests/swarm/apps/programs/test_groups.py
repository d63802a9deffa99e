"""The sizes of automatic groups."""

from swarm.apps.functions.pace import Pace


def test_groups_follow_the_typical_duration_and_shrink_at_the_end():
    pace = Pace()
    assert pace.choose_size(100_000, 8, 0.05) == 1
    for took_s in (1, 1, 1, 10):  # the last worker is slow
        pace.record(100, 100, took_s)
    assert [pace.choose_size(waiting, 8, 0.2) for waiting in (100_000, 1200, 10)] == [400, 100, 8]
    assert pace.choose_size(100_000, 8, 0.0) == 10
    for _ in range(8):
        pace.record(400, 1, 60)
    assert pace.choose_size(100_000, 8, 0.05) == 1


def test_a_small_map_gets_one_group_for_each_idle_process():
    pace = Pace()
    pace.record(4, 4, 0.4)
    assert pace.choose_size(16, 8, 1.0, idle=8) == 2
    assert pace.choose_size(10, 8, 1.0, idle=5) == 2
