"""Workers that fail calls which others complete, and functions that fail everywhere."""

from collections import Counter

import pytest

from harness.simulation.lab import open_lab
from harness.simulation.scenarios import new_database
from rendezvous.ledger.policy.faults import MAX_FAILURES, MAX_PROBE_INTERVAL_S

pytestmark = pytest.mark.slow

DEFAULT = {"max_attempts": 3, "spec": {}}
TWO_ATTEMPTS = {"max_attempts": 2, "spec": {"retries_errors": True}}
DROP_IN = {"max_attempts": 3, "spec": {"confirms_errors": True}}
all_settings = pytest.mark.parametrize(
    "options",
    [DEFAULT, pytest.param(TWO_ATTEMPTS, marks=pytest.mark.exhaustive), DROP_IN],
    ids=["default", "two attempts", "drop-in"],
)


@pytest.fixture
def database(tmp_path):
    return new_database(tmp_path / "ledger.sqlite")


@pytest.fixture
def lab(database):
    with open_lab(database, workers=4, processes=1) as lab:
        yield lab


def count_statuses(lab, tasks):
    return Counter(lab.recorder.tasks[task].status.value for task in tasks)


def count_runs(lab):
    return Counter(task for worker in lab.workers.values() for task in worker.runs)


def list_blamed(lab):
    """Return the subjects of all quarantines so far."""
    return [subject for (subject,) in lab.world.rows("SELECT subject FROM acts WHERE act = 'quarantined'")]


def call_raising(lab, job, count, options, *, chance=1.0, seconds=1.0):
    spec = {**options["spec"], "raises": chance}
    return lab.call(job, [seconds] * count, max_attempts=options["max_attempts"], spec=spec)


@all_settings
@pytest.mark.parametrize(("workers", "processes"), [(4, 1), (2, 8)])
def test_broken_worker_is_blamed_and_returns_once_repaired(database, options, workers, processes):
    with open_lab(database, workers=workers, processes=processes) as lab:
        broken = next(iter(lab.workers.values()))
        broken.is_broken = True
        tasks = lab.call("alice/1", [1.0] * 100, **options)
        lab.run(4.0)
        lab.root.kill()
        lab.root.start()
        lab.run(45.0)
        failed = MAX_FAILURES if options is DEFAULT else 0
        assert count_statuses(lab, tasks) == Counter(completed=100 - failed, failed=failed)
        assert len(broken.runs) == len(set(broken.runs)) < 25
        scope = "fn.one:alice/1/alice" if options is DROP_IN else "fn.one/alice"
        assert list_blamed(lab) == [f"{broken.ref.address}:{broken.ref.instance} from {scope}"]

        broken.is_broken = False
        lab.run(MAX_PROBE_INTERVAL_S)
        broken.runs.clear()
        lab.call("alice/2", [1.0] * 100, **options)
        lab.run(45.0)
        assert len(broken.runs) > 0.7 * 100 / workers
        assert not lab.world.reader.job_faults("alice/2", kind=None, now=lab.world.now)


@all_settings
@pytest.mark.parametrize("bad", [range(0, 100, 20), range(40, 45)], ids=["spread", "in a row"])
def test_bad_inputs_blame_nobody(lab, options, bad):
    tasks = [call_raising(lab, "alice/1", 1, options, chance=index in bad)[0] for index in range(100)]
    lab.run(40.0)
    assert count_statuses(lab, tasks) == {"completed": 95, "failed": 5}
    runs = count_runs(lab)
    assert {runs[tasks[index]] for index in bad if index} == {2 if options is TWO_ATTEMPTS else 1}
    assert not list_blamed(lab)


@all_settings
@pytest.mark.parametrize(("workers", "calls"), [(1, 20), (2, 10), (4, 200)])
def test_function_that_fails_everywhere_fails_promptly(database, options, workers, calls):
    with open_lab(database, workers=workers, processes=1) as lab:
        tasks = call_raising(lab, "alice/1", calls, options)
        lab.run(15.0)
        assert count_statuses(lab, tasks) == {"failed": calls}
        assert max(count_runs(lab).values()) <= options["max_attempts"]
        assert not list_blamed(lab)

        fixed = lab.call("alice/2", [1.0] * 5 * workers, **options)
        lab.run(7.0)
        assert count_statuses(lab, fixed) == {"completed": len(fixed)}


@all_settings
def test_calls_wait_for_a_healthy_worker_that_runs_a_long_call(database, options):
    with open_lab(database, workers=2, processes=1) as lab:
        lab.call("bob/1", [300.0])
        lab.run(5.0)
        next(worker for worker in lab.workers.values() if not worker.runs).is_broken = True
        tasks = lab.call("alice/1", [1.0] * 30, **options)
        lab.run(350.0)
        failed = MAX_FAILURES if options is DEFAULT else 0
        assert count_statuses(lab, tasks) == Counter(completed=30 - failed, failed=failed)


def test_function_that_fails_at_random_blames_nobody_and_keeps_its_workers(lab):
    tasks = call_raising(lab, "alice/1", 300, TWO_ATTEMPTS, chance=0.3)
    lab.run(90.0)
    assert count_statuses(lab, tasks).keys() == {"completed", "failed"}
    assert not list_blamed(lab)


def test_two_broken_workers_are_both_blamed(lab):
    for worker in list(lab.workers.values())[:2]:
        worker.is_broken = True
    tasks = lab.call("alice/1", [1.0] * 100, **DEFAULT)
    lab.run(120.0)
    assert count_statuses(lab, tasks) == {"completed": 100 - 2 * MAX_FAILURES, "failed": 2 * MAX_FAILURES}
    assert len(list_blamed(lab)) == 2
