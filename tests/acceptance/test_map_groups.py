"""The groups of ``Pool.map``, with a real root and worker, with sent code, and on the local swarm."""

import contextlib
import importlib
import itertools
import json
import sys
from concurrent.futures import CancelledError

import pytest

import swarm
from harness.patience import TEST_TIMEOUT_S
from harness.preloaded import run
from harness.scene import PROJECT, Scene, until
from swarm.apps.functions.pool.feed import _MAX_ARGUMENT_BYTES
from swarm.client import Client
from swarm.errors import ConfigurationError, GapError, SwarmError, TaskError

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("map_groups")]

CALLS = 3000
ODD = 2000
SQUARES = [number**2 for number in range(CALLS)]


@pytest.fixture(scope="module")
def functions():
    """The functions as a top-level module, so that the whole test suite is not sent with them."""
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(PROJECT / "harness")
        yield importlib.import_module("grouped_functions")
    del sys.modules["grouped_functions"]


@pytest.fixture(scope="module")
def root(tmp_path_factory):
    with Scene(tmp_path_factory.mktemp("groups")) as scene:
        root = scene.root("--p2p", "off")
        options = ("--p2p", "off", "--tasks", "grouped_functions", "--send-output", "--processes", "2")
        scene.worker(root, *options, name="worker", env={"PYTHONPATH": f"{PROJECT}:{PROJECT}/harness"})
        yield root


@pytest.fixture
def client(root):
    with Client(root.url, root.operator_key) as client:
        yield client


@pytest.fixture
def pool(client):
    pool = swarm.Pool(client=client)
    yield pool
    pool.shutdown(cancel_futures=True)


def start(pool, function, actions, marks="", calls=CALLS, **options):
    chosen = (actions.get(number, "") for number in range(calls))
    return pool.map(function, range(calls), chosen, itertools.repeat(str(marks)), **options)


def attach(client, job):
    """Return each call's value, or the reason of its error."""
    with swarm.Pool(client=client) as pool:
        errors = [(future, future.exception(TEST_TIMEOUT_S)) for future in pool.attach(job)]
    return [future.result() if error is None else error.reason for future, error in errors]


def run_command(root, *arguments):
    return run("swarm", *arguments, env={"SWARM_URL": root.url, "SWARM_KEY": root.operator_key})


def export(root, job, *options):
    done = run_command(root, "results", job, *options)
    return done, [json.loads(line) for line in done.stdout.splitlines()]


def count_runs(marks):
    return {int(path.name): path.stat().st_size for path in marks.iterdir() if path.name.isdecimal()}


@pytest.mark.parametrize("buffersize", [None, 500])
def test_short_calls_share_tasks_but_are_counted_and_collected_singly(root, client, functions, capsys, buffersize):
    with swarm.Pool(client=client) as pool:
        results = start(pool, functions.square, {}, progress=True, buffersize=buffersize)
        if buffersize:
            results = list(results)

    assert list(results) == SQUARES
    assert f" {CALLS}/{CALLS} " in capsys.readouterr().err
    assert client.job(pool.job).total < CALLS / 2
    assert attach(client, pool.job) == SQUARES
    done, rows = export(root, pool.job)
    assert (done.returncode, sorted((row["call"], row["result"]) for row in rows)) == (0, list(enumerate(SQUARES)))


@pytest.mark.parametrize("chunksize", [1, 700])
def test_each_call_keeps_its_exception_timeout_and_attempts(root, client, functions, tmp_path, chunksize):
    actions = {700: "flaky", 701: "flaky", 1400: "crash", 1500: "raise", ODD: "crash", 2500: "hang", 2999: "raise"}
    failures = {1400: "crashed", 1500: "executor_error", ODD: "crashed", 2500: "run_too_long", 2999: "executor_error"}
    with swarm.Pool(client=client) as pool:
        results = start(pool, functions.twice, actions, tmp_path, chunksize=chunksize)

    assert list(itertools.islice(results, 1400)) == SQUARES[:1400]
    with pytest.raises(TaskError, match="SIGKILL"):
        next(results)
    assert count_runs(tmp_path) == dict.fromkeys(actions, 2)
    assert attach(client, pool.job) == [failures.get(number, number**2) for number in range(CALLS)]
    done, rows = export(root, pool.job, "--failed")
    assert done.returncode == 4, done.stderr
    assert len(rows) == CALLS
    assert {row["call"]: row["_reason"] for row in rows if "_reason" in row} == failures


def test_final_exception_runs_once_and_makes_the_export_incomplete(root, client, functions, tmp_path):
    with swarm.Pool(client=client) as pool:
        results = start(pool, functions.square, {ODD: "raise"}, tmp_path)

    assert list(itertools.islice(results, ODD)) == SQUARES[:ODD]
    with pytest.raises(ValueError, match=str(ODD)):
        next(results)
    assert count_runs(tmp_path) == {ODD: 1}
    done, rows = export(root, pool.job)
    assert (done.returncode, len(rows)) == (4, CALLS - 1)
    assert f"call {ODD}" in done.stderr


def test_calls_that_all_fail_from_some_point_keep_their_errors_and_processes(root, client, functions, tmp_path):
    actions = dict.fromkeys(range(200, 400), "raise_with_pid")
    with swarm.Pool(client=client) as pool:
        start(pool, functions.square, actions, tmp_path, calls=400)

    with swarm.Pool(client=client) as reader:
        errors = [future.exception(TEST_TIMEOUT_S) for future in reader.attach(pool.job)]
    assert [error and error.args[0] for error in errors] == [None] * 200 + list(actions)
    assert len({error.args[1] for error in errors if error}) <= 2
    assert count_runs(tmp_path) == dict.fromkeys(actions, 1)
    assert sorted(row["call"] for row in export(root, pool.job, "--failed")[1]) == list(range(400))


def test_calls_after_slow_ones_are_sent_again_and_run_once(pool, functions, tmp_path):
    actions = dict.fromkeys(range(ODD, ODD + 4), "pause") | dict.fromkeys(range(ODD + 4, ODD + 50), "count")
    assert list(start(pool, functions.square, actions, tmp_path)) == SQUARES
    assert count_runs(tmp_path) == dict.fromkeys(actions, 1)


def test_chunksize_sets_the_tasks_and_survives_detaching(root, client, functions):
    pool = swarm.Pool(client=client)
    start(pool, functions.square, {5: "raise"}, calls=25, chunksize=10)
    job = pool.detach()

    assert attach(client, job) == [*SQUARES[:5], "executor_error", *SQUARES[6:25]]
    assert "1 call failed within a group" in export(root, job)[0].stderr
    tasks = sorted(client.tasks(job=job), key=lambda task: task.meta["call"])
    assert [(task.meta["call"], task.spec["group"]["size"]) for task in tasks] == [(0, 10), (10, 10), (20, 5)]
    with swarm.Pool(client=client) as reader, pytest.raises(ConfigurationError, match="a group of 10 calls"):
        reader.get_future(tasks[0].id)


def test_detaching_replaces_a_stuck_group_and_loses_no_call(root, client, functions, tmp_path):
    pool = swarm.Pool(client=client)
    start(pool, functions.square, {200: "wait"}, tmp_path, calls=400)
    until(lambda: count_runs(tmp_path), "the call that waits")
    job = pool.detach()
    (tmp_path / "go").touch()

    assert attach(client, job) == SQUARES[:400]
    done, rows = export(root, job)
    assert done.returncode == 0, done.stderr
    assert sorted((row["call"], row["result"]) for row in rows) == list(enumerate(SQUARES[:400]))


def test_retried_group_repeats_only_the_call_that_has_failed(root, client, functions, tmp_path):
    # Only a group's first call fails its task, and a large argument is the last of its group.
    actions = {ODD - 1: "x" * _MAX_ARGUMENT_BYTES} | dict.fromkeys(range(ODD, ODD + 60), "flaky")
    with swarm.Pool(client=client) as pool:
        start(pool, functions.square, actions, tmp_path)
    failed = list(client.tasks(job=pool.job, status="failed"))
    retried = [task.meta["call"] for task in failed]
    assert any("group" in task.spec for task in failed)

    run_command(root, "retry", pool.job)
    until(lambda: client.job(pool.job).done, "the retries")

    assert count_runs(tmp_path) == {number: 1 + (number in retried) for number in actions}
    rows = sorted(export(root, pool.job, "--failed")[1], key=lambda row: row["call"])
    assert [row["call"] for row in rows] == list(range(CALLS))
    assert [row["call"] for row in rows if "result" in row] == [*range(ODD), *sorted(retried), *range(ODD + 60, CALLS)]


def test_failure_within_a_group_fails_a_retry_and_is_listed(root, client, functions):
    with swarm.Pool(client=client) as pool:
        start(pool, functions.square, {5: "raise", 17: "raise"}, calls=20, chunksize=10)

    retried = run_command(root, "retry", pool.job)
    assert (retried.returncode, retried.stdout) == (4, "0 tasks requeued\n")
    listed = run_command(root, "ls", pool.job, "--status", "failed")
    assert "no matching tasks" not in listed.stdout + listed.stderr
    for done in (retried, listed):
        assert "2 calls failed within a group" in done.stderr
        assert f"swarm results {pool.job} --failed" in " ".join(done.stderr.split())


KILLED = """
import os, signal, swarm, grouped_functions

pool = swarm.Pool()
results = pool.map(grouped_functions.square, range(20_000), buffersize=3)
next(results)
print(pool.job, flush=True)
os.kill(os.getpid(), signal.SIGKILL)
"""


def test_killed_map_is_incomplete_for_every_reader(root, client, scene, functions, tmp_path):
    environment = {"SWARM_URL": root.url, "SWARM_KEY": root.operator_key, "PYTHONPATH": f"{PROJECT}:{PROJECT}/harness"}
    program = scene.start("program", [sys.executable, "-c", KILLED], env=environment)
    program.wait(TEST_TIMEOUT_S)
    job = program.out.read_text().strip()
    until(lambda: client.job(job).counts.keys() == {"completed"}, "the submitted calls")
    assert f"swarm cancel {job}" in run_command(root, "retry", job).stderr
    cancelled = run_command(root, "cancel", job)
    assert (cancelled.returncode, "the job has ended" in cancelled.stderr) == (0, True)
    retried = run_command(root, "retry", job)
    assert (retried.returncode, "did not close the job" in retried.stderr) == (4, True)

    archive = str(tmp_path / "job.car")
    for arguments in ([job], [job, "-o", archive], [archive]):
        done, _ = export(root, *arguments)
        assert (done.returncode, "did not close the job" in done.stderr) == (4, True), done.stderr
    assert json.loads(run_command(root, "ls", "--json", "-n", "1").stdout)["abandoned_at"]
    assert "completed, abandoned" in run_command(root, "ls", "-n", "1").stdout
    assert root.api.call("GET", f"/v1/jobs/{job}/report").ok()["verdict"] == "incomplete"
    with swarm.Pool(client=client) as reader:
        with pytest.raises(SwarmError, match="is incomplete") as refused:
            reader.attach(job)
        assert f"pool.attach({job!r}, partial=True)" in refused.value.hint
        assert [future.result(TEST_TIMEOUT_S) for future in reader.attach(job, partial=True)][:3] == SQUARES[:3]


@pytest.mark.parametrize("ending", ["cancel_futures", "exit"])
def test_pool_that_stops_without_unfinished_calls_is_complete(root, client, functions, ending):
    with contextlib.suppress(SystemExit), swarm.Pool(client=client) as pool:
        assert list(start(pool, functions.square, {}, calls=300)) == SQUARES[:300]
        if ending == "exit":
            sys.exit()
        pool.shutdown(cancel_futures=True)

    assert not client.job(pool.job).is_interrupted
    assert attach(client, pool.job) == SQUARES[:300]
    assert run_command(root, "retry", pool.job).returncode == 0


def test_root_gets_all_calls_of_a_map_that_has_no_results(client, functions):
    pool = swarm.Pool(client=client, labels=["absent"])
    results = start(pool, functions.square, {}, calls=100)
    until(lambda: client.job(pool.job).total == 100, "all calls to be submitted")
    pool.shutdown(cancel_futures=True)

    with pytest.raises(CancelledError):
        next(results)


def test_each_call_of_a_chunk_keeps_its_file_and_its_output(pool, functions, capsys, tmp_path):
    actions = dict.fromkeys(range(100), "print") | {40: "file", 41: "file"}
    results = list(start(pool, functions.square, actions, calls=100, chunksize=100))

    for number in (40, 41):
        results[number].save(tmp_path / "saved")
        results[number] = int((tmp_path / "saved").read_text())
    assert results == SQUARES[:100]
    printed = [int(line.split()[2]) for line in capsys.readouterr().err.splitlines()]
    assert printed == [number for number in range(100) if number not in (40, 41)]


def test_calls_whose_results_overflow_their_chunk_name_the_remedy(pool, functions):
    results = start(pool, functions.square, dict.fromkeys(range(4), "large"), calls=4, chunksize=4)

    assert [len(next(results)), len(next(results))] == [40_000_000, 40_000_000]
    with pytest.raises(TaskError, match="use a smaller chunksize"):
        next(results)


def test_buffer_holds_only_whole_chunks(pool, client, functions):
    assert list(start(pool, functions.square, {}, calls=20, chunksize=3, buffersize=10)) == SQUARES[:20]
    assert sorted(task.meta["call"] for task in client.tasks(job=pool.job)) == list(range(0, 20, 3))


def test_archive_has_a_row_for_each_call(root, client, functions, tmp_path):
    with swarm.Pool(client=client) as pool:
        start(pool, functions.square, {}, calls=30, chunksize=10)

    assert export(root, pool.job, "-o", str(tmp_path / "job.car"))[0].returncode == 0
    assert [row["result"] for row in export(root, str(tmp_path / "job.car"))[1]] == SQUARES[:30]


def test_large_arguments_leave_an_unpaid_chunk(pool, client, functions):
    actions = {3: "y" * 20_000}
    assert list(start(pool, functions.square, actions, calls=8, chunksize=4)) == SQUARES[:8]
    assert sorted(task.meta["call"] for task in client.tasks(job=pool.job)) == [0, 3, 4]


@pytest.mark.sandbox
def test_sent_code_has_a_gap_only_from_the_call_that_causes_it(lab, functions, monkeypatch):
    monkeypatch.setenv("GROUPED_VARIABLE", "here")
    with swarm.Pool(client=lab.connect()) as pool:
        assert list(start(pool, functions.plain, {})) == SQUARES
        results = start(pool, functions.plain, {50: "variable"}, calls=100, chunksize=100)
        assert list(itertools.islice(results, 50)) == SQUARES[:50]
        with pytest.raises(GapError, match="GROUPED_VARIABLE"):
            next(results)
    assert lab.connect().job(pool.job).total < CALLS / 2


LOCAL = """
import itertools, sys
import grouped_functions, swarm

with swarm.Pool(2) as pool:
    actions = ("crash" if number == 2000 else "count" for number in range(3000))
    results = pool.map(grouped_functions.plain, range(3000), actions, itertools.repeat(sys.argv[1]))
print(sum(itertools.islice(results, 2000)))
next(results)
"""


def test_crash_on_the_local_swarm_repeats_no_call(scene, tmp_path):
    (marks := tmp_path / "marks").mkdir()
    environment = {"XDG_DATA_HOME": str(tmp_path), "PYTHONPATH": f"{PROJECT}:{PROJECT}/harness"}
    program = scene.start("program", [sys.executable, "-c", LOCAL, str(marks)], env=environment)

    assert program.wait(TEST_TIMEOUT_S) == 1
    assert program.out.read_text() == f"{sum(SQUARES[:2000])}\n", program.tail()
    assert "SIGKILL" in program.tail()
    assert count_runs(marks) == dict.fromkeys(range(CALLS), 1)
