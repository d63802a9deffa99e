"""The counts in the last row and in the summary of ``swarm python``."""

from concurrent.futures import ProcessPoolExecutor

import pytest

from swarm.apps.programs.counts import OWN_WORK, MapCount, Pools, Work, count_own_failure, count_progress
from swarm.apps.programs.launcher.progress import Progress
from swarm.apps.programs.launcher.summary import describe_run
from swarm.client.results import Result
from swarm.model import Status


@pytest.mark.parametrize(
    ("keys", "finished", "submitted", "expected"),
    [
        pytest.param([MapCount(60, 10)], 110, 160, (10, 60), id="after other maps"),
        pytest.param([MapCount(60, 10)], 10, 160, (10, 60), id="before other maps"),
        pytest.param([MapCount(60, 10)], 10, 20, (50, 60), id="resumed"),
        pytest.param([MapCount(None, 10)], 10, 20, (10, None), id="being submitted"),
        pytest.param([MapCount(60, 10), None], 10, 61, (10, None), id="beside a lone call"),
        pytest.param([object()], 41, 47, (41, None), id="joblib"),
    ],
)
def test_only_complete_maps_have_a_total(keys, finished, submitted, expected):
    assert count_progress(keys, finished, submitted) == expected


def summarize(*demands, call_s=4.0, is_local=False, is_resumed=False, own=None, pools=None):
    """Return the summary of pools that are open together. Each demand has a pool's calls and its processes."""
    progress = Progress()
    progress.is_local = is_local
    work = {}
    for job, (calls, processes) in enumerate(demands):
        progress.set_calls(job, 0, calls, unfinished=calls, processes=processes)
        progress.add_result(job, Result(task="task", urls=(), status=Status.COMPLETED, worker="attic"))
        work[job] = Work(calls, calls * call_s, call_s)
    return describe_run(
        own or Work(), work, progress.finish(), pools or Pools(), 5.0, is_resumed=is_resumed
    ).splitlines()


def test_the_summary_counts_the_calls_of_each_lane():
    assert summarize(own=Work(3, 1.5)) == ["3 calls on this machine took 1.5 s in total; the program took 5.0 s."]
    assert summarize((8, 8), own=Work(2, 8.0)) == [
        "2 calls ran here, and 8 on 1 other machine.",
        "They took 40 s in total; the program took 5.0 s.",
    ]


def test_with_local_is_suggested_only_if_it_would_have_helped():
    equal_machine = Pools(count=1, own_processes=2, waited_s=4.8)
    assert summarize((96, 2), call_s=0.1, pools=equal_machine)[1].endswith("this machine could save about 2.4 s.")
    assert len(summarize((2, 2), call_s=4.7, pools=equal_machine)) == 1  # each call already had a process
    assert len(summarize((4800, 100), call_s=0.1, pools=equal_machine)) == 1


def test_a_program_with_few_long_calls_is_told_to_split_them():
    assert summarize((2, 8))[:2] == [
        "2 calls on 1 machine took 8.0 s in total; the program took 5.0 s.",
        "It made at most 2 long calls at a time, but the pool had 8 processes.",
    ]


@pytest.mark.parametrize(
    ("demands", "options"),
    [
        pytest.param([(8, 8)], {}, id="enough calls"),
        pytest.param([(4, 8), (4, 8)], {}, id="enough in two pools"),
        pytest.param([(2, 8)], {"call_s": 0.5}, id="short calls"),
        pytest.param([(2, 8)], {"is_local": True}, id="local"),
        pytest.param([(2, 8)], {"is_resumed": True}, id="resumed"),
    ],
)
def test_other_programs_get_no_advice(demands, options):
    assert len(summarize(*demands, **options)) == 1


def test_the_summary_counts_tasks_if_it_would_miss_some_calls():
    progress = Progress()
    progress.add_result("of a fork", Result(task="task", urls=(), status=Status.COMPLETED, worker="attic"))
    assert describe_run(Work(), {}, progress.finish(), Pools(), 5.0) == "1 task completed on 1 machine."


class Unloadable:
    def __reduce__(self):
        return int, ("not a number",)


def test_a_failed_call_counts_but_those_of_a_broken_pool_do_not(monkeypatch):
    monkeypatch.setattr(OWN_WORK, "calls", 0)
    with ProcessPoolExecutor(1) as pool:
        count_own_failure(pool.submit(int, "not a number").exception())
        assert OWN_WORK.calls == 1
        count_own_failure(pool.submit(Unloadable).exception())
        assert OWN_WORK.calls == 1
