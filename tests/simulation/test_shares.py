"""The sharing of workers between requesters and jobs. Every grant is also checked against its job's limit."""

import pytest

from harness.simulation.lab import open_lab
from harness.simulation.scenarios import new_database
from rendezvous.ledger.core_limits import SetCoreLimit

pytestmark = pytest.mark.slow

HALVES = {"alice": 0.5, "bob": 0.5}


@pytest.fixture
def database(tmp_path):
    return new_database(tmp_path / "ledger.sqlite")


@pytest.fixture
def lab(database):
    with open_lab(database, workers=2, processes=2) as lab:
        yield lab


@pytest.mark.parametrize("job", ["bob/1", "alice/2"])
def test_new_job_does_not_wait_for_a_backlog(lab, job):
    lab.call("alice/1", [1.0] * 250)
    for _ in range(5):
        lab.run(3.3)
        submitted_at = lab.now
        (task,) = lab.call(job, [0.001])
        lab.run(3.0)
        assert lab.spans[task].start - submitted_at < 2.0


@pytest.mark.parametrize(
    ("workers", "processes", "alice_s", "bob_s"),
    [
        pytest.param(2, 2, 1.0, 1.0, marks=pytest.mark.exhaustive),
        (1, 2, 0.1, 1.0),
        (1, 1, 10.0, 1.0),
        pytest.param(3, 1, 2.0, 20.0, marks=pytest.mark.exhaustive),
    ],
)
def test_requesters_get_equal_time_however_long_their_calls_are(database, workers, processes, alice_s, bob_s):
    window_s = 12 * max(alice_s, bob_s, 2.0)
    with open_lab(database, workers=workers, processes=processes) as lab:
        lab.call("alice/1", [alice_s] * int(lab.processes * 2 * window_s / alice_s))
        lab.run(window_s / 2)
        lab.call("bob/1", [bob_s] * int(lab.processes * window_s / bob_s), kind="fn.two")
        lab.check_shares(HALVES, for_s=window_s)


def test_uneven_run_times_cost_no_time(lab):
    lab.call("alice/1", [lab.rng.choice([2.0, 2.0, 2.0, 80.0]) for _ in range(200)])
    lab.call("bob/1", [20.0] * 200)
    lab.check_shares(HALVES, for_s=1200.0, tolerance=0.05)


def test_more_jobs_get_a_requester_no_more_time(lab):
    for number, seconds in enumerate([1.0, 2.0, 4.0, 1.0]):
        lab.call(f"alice/{number}", [seconds] * 200, kind="fn.two" if number % 2 else "fn.one")
    lab.call("bob/1", [1.0] * 500)
    lab.check_shares({"bob": 0.5} | {f"alice/{number}": 0.125 for number in range(4)}, for_s=100.0, tolerance=0.04)


def test_stream_of_new_jobs_shares_the_workers_with_an_old_one(lab):
    lab.call("alice/old", [1.0] * 500)
    lab.call("bob/1", [1.0] * 500)
    since = lab.now
    for number in range(120):
        lab.call(f"alice/new-{number}", [1.0])
        lab.run(0.5)
    assert lab.measure_share("alice", since=since) == pytest.approx(0.5, abs=0.1)
    assert lab.measure_share("alice/old", since=since) > 0.03


def test_idle_requester_saves_up_no_time(lab):
    lab.call("bob/1", [1.0])
    lab.call("alice/1", [2.0] * 300)
    lab.run(90.0)
    lab.call("bob/1", [2.0] * 100)
    lab.check_shares(HALVES, for_s=30.0)


def test_long_calls_of_unknown_length_do_not_take_every_process(lab):
    lab.call("bob/1", [8.0] * 250)
    lab.run(10.0)
    lab.call("alice/1", [3600.0] * 10)
    lab.check_shares(HALVES, for_s=400.0)


def test_job_at_its_limit_leaves_the_rest_to_others(lab):
    lab.call("alice/1", [2.0] * 200, max_running=1)
    lab.call("bob/1", [2.0] * 200)
    lab.check_shares({"alice": 0.25, "bob": 0.75}, for_s=60.0, tolerance=0.05)


def test_limited_job_moves_to_an_idle_worker_when_its_own_stops_claiming(lab):
    tasks = lab.call("alice/1", [2.0] * 2, max_running=1)
    lab.run(1.0)
    first, second = sorted(tasks, key=lambda task: task not in lab.spans)
    lab.workers[lab.recorder.tasks[first].worker].hold(60.0)
    lab.run(2.0)
    assert lab.spans[second].start - lab.spans[first].end < 1.0


def test_priorities_and_tiers_come_before_shares(lab):
    lab.call("alice/1", [2.0] * 100, priority=6)
    lab.call("bob/1", [2.0] * 300)
    lab.check_shares({"alice": 1.0}, for_s=30.0)
    lab.run(30.0)
    lab.call("carol/1", [2.0] * 200, tier="interactive")
    lab.check_shares({"bob": 0.3, "carol": 0.7}, for_s=60.0)


def test_shares_survive_a_restart_of_the_root_and_the_loss_of_a_worker(lab):
    lab.call("alice/1", [5.0] * 200)
    lab.call("bob/1", [1.0] * 1000, max_running=3)
    lab.run(20.0)
    worker = next(iter(lab.workers.values()))
    lab.root.kill()
    worker.kill()
    lab.run(5.0)
    lab.root.start()
    worker.start()
    lab.run(20.0)
    lab.check_shares(HALVES, for_s=100.0)


@pytest.mark.parametrize(
    ("workers", "processes", "jobs"),
    [pytest.param(1, 3, "a/1 b/1", marks=pytest.mark.exhaustive), (3, 1, "a/1 b/1 c/1 d/1"), (1, 3, "a/1 a/2 a/3 b/1")],
)
def test_jobs_that_load_a_model_take_hardly_longer_together(database, workers, processes, jobs):
    alone_s = 3.0 + 150 * 0.2 / 3
    with open_lab(database, workers=workers, processes=processes) as lab:
        deadline = lab.now + 1.25 * alone_s * len(jobs.split())
        calls = [lab.call(job, [0.2] * 150, spec={"load_s": 3.0}) for job in jobs.split()]
        lab.run(10.0)
        assert all(any(task in lab.spans for task in tasks) for tasks in calls)
        lab.run(deadline - lab.now)
        assert all(lab.spans[task].end < deadline for tasks in calls for task in tasks)
        assert sum(worker.starts for worker in lab.workers.values()) <= 4 * len(calls)


@pytest.mark.parametrize(
    ("workers", "processes", "share"),
    [(1, 3, 2), *(pytest.param(*size, 4, marks=pytest.mark.exhaustive) for size in [(1, 8), (2, 4)])],
)
def test_quick_calls_do_not_let_long_ones_exceed_the_share(database, workers, processes, share):
    with open_lab(database, workers=workers, processes=processes) as lab:
        lab.call("alice/1", [1.0] * 300)
        lab.run(3.5)
        lab.call("bob/1", [0.001] * 200 + [60.0] * 10)
        lab.run(10.0)
        lab.check_shares({"alice": 1 - share / lab.processes}, for_s=10.0)
        assert lab.count_most_cores("bob") == share


def test_quick_calls_are_prefetched_beside_another_job(database):
    with open_lab(database, workers=1, processes=2) as lab:
        lab.call("alice/1", [2.0] * 20)
        lab.call("bob/1", [0.01] * 1000)
        lab.run(4.0)
        lab.check_shares(HALVES, for_s=5.0, tolerance=0.05)


def test_operator_limits_the_cores_of_all_jobs_of_a_requester(lab):
    lab.root.apply(SetCoreLimit(owner="alice", max_cores=3))
    for job in ("alice/1", "alice/2"):
        lab.call(job, [0.001] * 20 + [2.0] * 100)
    lab.check_shares({"alice": 0.75}, for_s=20.0)
    assert lab.count_most_cores("alice") == 3
    lab.root.apply(SetCoreLimit(owner="alice", max_cores=None))
    lab.check_shares({"alice": 1.0}, for_s=20.0)


@pytest.mark.parametrize(("later_s", "job"), [(100.0, "bob/1"), (100.0, "bob/2"), (2.0, "bob/1")])
def test_long_first_call_is_not_taken_for_a_start(database, later_s, job):
    with open_lab(database, workers=1, processes=1) as lab:
        lab.call("bob/1", [1.0])
        lab.run(5.0 if job == "bob/1" else 0.5)
        first, *_ = lab.call("alice/1", [100.0] + [later_s] * 20)
        lab.run(10.0)
        (task,) = lab.call(job, [1.0])
        lab.run(250.0)
        assert lab.spans[task].start - lab.spans[first].end < 1.0


@pytest.mark.parametrize(("first_s", "load_s"), [(50.0, 0.0), (2.0, 90.0)])
def test_stay_keeps_a_requester_from_all_cores_for_about_a_minute(database, first_s, load_s):
    with open_lab(database, workers=1, processes=1) as lab:
        waiting = lab.call("bob/1", [2.0] * 300)
        lab.run(1.0)
        tasks = lab.call("alice/1", [first_s] + [2.0] * 300, spec={"load_s": load_s})
        lab.run(10.0)
        served = len(lab.spans.keys() & waiting)
        lab.run(first_s + load_s + 60.0)
        assert len(lab.spans.keys() & waiting) > served
        assert len(lab.spans.keys() & tasks) > 25
