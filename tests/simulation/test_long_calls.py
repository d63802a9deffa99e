"""Long calls during outages of the root and the network, in virtual time."""

import random
from collections import Counter

import pytest

from harness.simulation.lab import open_lab
from harness.simulation.scenarios import new_database
from swarm.model import Transition
from tests.seeds import list_seeds

pytestmark = pytest.mark.slow

CALL_S = 600.0


@pytest.fixture
def database(tmp_path):
    return new_database(tmp_path / "ledger.sqlite")


def start_call(lab, seconds=CALL_S):
    """Submit a call, and return the worker that runs it."""
    (task,) = lab.call("alice/1", [seconds])
    lab.run(1.0)
    (worker,) = [worker for worker in lab.workers.values() if task in worker.runs]
    return worker


def count_runs(lab):
    return sum(len(worker.runs) for worker in lab.workers.values())


def cut_off(lab, worker, seconds):
    worker.network.partitioned.add(worker.name)
    lab.run(seconds)
    worker.network.partitioned.remove(worker.name)


@pytest.mark.parametrize("down_s", [300.0, 2 * CALL_S])
def test_call_runs_once_although_the_root_is_down(database, down_s):
    with open_lab(database, workers=2, processes=1) as lab:
        start_call(lab)
        lab.root.kill()
        lab.run(down_s)
        lab.root.start()
        lab.run(CALL_S)
        assert (lab.completed, count_runs(lab)) == (1, 1)


@pytest.mark.parametrize(("workers", "after_s", "expiries"), [(1, 0.0, 1), (2, 120.0, 0), (2, 560.0, 0)])
def test_call_runs_once_although_a_router_is_down(database, workers, after_s, expiries):
    with open_lab(database, workers=workers, processes=1) as lab:
        worker = start_call(lab)
        lab.run(after_s)
        cut_off(lab, worker, 60.0)
        lab.run(CALL_S)
        assert (lab.completed, count_runs(lab)) == (1, 1)
        assert lab.recorder.transitions[Transition.EXPIRE_LEASE.value] == expiries


def test_result_of_a_call_that_has_moved_is_refused(database):
    with open_lab(database, workers=2, processes=1) as lab:
        first = start_call(lab)
        lab.run(120.0)
        cut_off(lab, first, CALL_S)
        lab.run(60.0)
        assert (lab.completed, len(first.cached_results)) == (0, 1)
        lab.run(CALL_S)
        assert (lab.completed, count_runs(lab)) == (1, 2)


@pytest.mark.parametrize("seed", list_seeds(3))
def test_call_runs_again_only_after_it_has_moved(database, seed):
    rng = random.Random(seed)
    with open_lab(database, workers=2, processes=2, seed=seed) as lab:
        for number in range(20):
            lab.call(f"alice/{number}", [rng.uniform(5.0, 300.0) for _ in range(2)], max_attempts=20)
            lab.run(rng.uniform(1.0, 30.0))
            if rng.random() < 0.2:
                lab.root.kill()
                lab.run(rng.uniform(1.0, 200.0))
                lab.root.start()
            else:
                cut_off(lab, rng.choice(list(lab.workers.values())), rng.uniform(10.0, 200.0))
        lab.timeline.run_until(lab.now + 7200.0, unless=lambda: lab.recorder.is_done)

        assert lab.completed == 40
        assert lab.recorder.resumed_leases > 0
        for worker in lab.workers.values():
            for task, starts in Counter(worker.runs).items():
                assert starts <= 1 + sum(ref != worker.ref for ref in lab.recorder.tasks[task].assignees)
