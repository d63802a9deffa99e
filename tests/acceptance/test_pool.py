"""``swarm.Pool`` with a real root and a real worker, and on the local swarm."""

import asyncio
import base64
import concurrent.futures
import functools
import hashlib
import itertools
import json
import os
import queue
import random
import signal
import sys
import textwrap
import threading
from pathlib import Path, PurePosixPath

import numpy as np
import pytest

import swarm
from harness.patience import TEST_TIMEOUT_S
from harness.scene import PROJECT, Scene, until
from swarm.apps.crawler.outputs.car.writer import write_archive
from swarm.client import Client
from swarm.content.call_text import format_call
from swarm.errors import ApiError, GapError
from swarm.protocol.identity import ETH_FILE
from tests.acceptance import pool_tasks as tasks
from tests.acceptance.calls import failure, result

EXAMPLE = PROJECT / "docs" / "examples" / "words.py"

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("pool")]


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    with Scene(tmp_path_factory.mktemp("pool")) as scene:
        root = scene.root("--p2p", "off")
        environment = {"PYTHONPATH": str(PROJECT), "POOL_TASKS_VERSION": "1", "API_TOKEN": "hunter2hunter2"}
        environment["XDG_CONFIG_HOME"] = str(scene.directory / "config")
        options = ("--p2p", "off", "--tasks", tasks.__name__, "--send-output", "--processes", "2")
        scene.worker(root, *options, name="worker", env=environment)
        with Client(root.url, root.operator_key) as client:
            yield scene, client


@pytest.fixture
def client(shared):
    return shared[1]


@pytest.fixture
def pool(client):
    pool = swarm.Pool(client=client)
    yield pool
    pool.shutdown(cancel_futures=True)


def start_hanging(pool, directory):
    pid_file = directory / "pid"
    future = pool.submit(tasks.hang, str(pid_file))
    return future, until(lambda: pid_file.exists() and pid_file.read_text(), "the call to start")


def start_script(scene, text, name="script"):
    path = scene.directory / f"{name}.py"
    path.write_text(textwrap.dedent(text))
    return scene.start(name, [sys.executable, str(path)], env={"XDG_DATA_HOME": str(scene.directory / "data")})


def test_map_stores_one_result_per_call_in_an_ordinary_job(shared):
    scene, client = shared
    numbers = [3, 3, *range(200)]
    with swarm.Pool(client=client) as pool:
        assert list(pool.map(tasks.square, numbers)) == [number**2 for number in numbers]
    job = client.job(pool.job)
    assert (job.name, job.done, job.counts) == (f"{tasks.__name__}.square", True, {"completed": job.total})
    assert "0 busy, 2 free" in scene.swarm("status")
    rows = [json.loads(line) for line in scene.swarm("results", pool.job).splitlines()]
    assert {row["call"]: row["result"] for row in rows} == {call: number**2 for call, number in enumerate(numbers)}


def test_values_arrive_unchanged(pool):
    value = {"z": [b"\0\xff", -(2**200), 1.0, True, None, "\0é"], "a": {"$bytes": "x"}}
    assert repr(result(pool.submit(tasks.echo, value, fn=(1, 2)))) == repr([[value], {"fn": (1, 2)}])


def test_large_values_travel_by_cid(pool, client):
    data = random.Random(1).randbytes(3_000_000)
    assert result(pool.submit(tasks.echo, data)) == [[data], {}]

    (task,) = client.tasks(job=pool.job)
    assert len(data) < task.spec["arguments"]["size_bytes"] < len(data) + 100
    assert "MB of arguments" in format_call(task.spec)
    assert client.result(task).records == ({"result": [[{"$bytes": base64.b64encode(data).decode()}], {}]},)


def test_arrays_and_annotated_classes_arrive_unchanged(pool):
    for size in (3, 300_000):
        doubled = result(pool.submit(tasks.double, tasks.Sample((size, 1), np.arange(size, dtype="f4"))))
        assert (type(doubled), doubled.shape, doubled.values.dtype) == (tasks.Sample, (size, 1), "f4")
        assert np.array_equal(doubled.values, np.arange(0, 2 * size, 2))


def test_tuples_stay_tuples(pool):
    assert result(pool.submit(tasks.make_pair)) == (1, 2)
    assert result(pool.submit(tasks.echo, (1, [(2,)]), key=(3,))) == [[(1, [(2,)])], {"key": (3,)}]


@pytest.mark.parametrize("function", [tasks.enter, tasks.enter_and_fail])
def test_restored_directory_is_reported_once(pool, caplog, function):
    for directory, warnings in ((".", 0), ("/usr", 1), ("/usr", 1)):
        pool.submit(function, directory).exception(TEST_TIMEOUT_S)
        assert caplog.text.count("changed the working directory") == warnings


def test_name_of_a_deleted_file_is_a_gap(pool):
    result(pool.submit(tasks.write_temporary, keeps_file=True, returns_name=False))
    result(pool.submit(tasks.write_temporary, keeps_file=False, returns_name=True))
    with pytest.raises(GapError, match="returned the name of a temporary"):
        result(pool.submit(tasks.write_temporary, keeps_file=True, returns_name=True))


def test_directory_goes_in_and_a_file_comes_back(client, tmp_path):
    (tmp_path / "in" / "b").mkdir(parents=True)
    (tmp_path / "in" / "a.txt").write_text("one ")
    (tmp_path / "in" / "b" / "c.txt").write_text("two")
    with swarm.Pool(client=client) as pool:
        file = result(pool.submit(tasks.join_files, pool.put(tmp_path / "in")))["file"]
    assert file.save(tmp_path) == tmp_path / "joined.txt"
    assert file.save(tmp_path).read_text() == "one two"
    (tmp_path / "joined.txt").write_text("mine")
    with pytest.raises(FileExistsError):
        file.save(tmp_path)


def test_exception_keeps_its_class_and_cause_without_the_owners_secrets(pool, capsys):
    error = failure(pool.submit(tasks.reject_order, 7))
    assert isinstance(error, tasks.BadOrder)
    assert (error.args, error.number, error.reason) == ((7, "***"), 7, "executor_error")
    assert not hasattr(error, "password")
    assert "not sent: password" in error.__notes__[0]
    assert isinstance(error.__cause__, FileNotFoundError)
    assert (error.__cause__.errno, error.__cause__.filename) == (2, "…/orders.csv")
    label, _, line = capsys.readouterr().err.partition(" ")
    assert (label[:3], line) == ("[0x", "\\u001b[2Jchecking ***\n")


def test_long_output_is_cut_visibly(pool, capsys):
    result(pool.submit(tasks.chatter, 20_000))
    lines = capsys.readouterr().err.splitlines()
    assert "earlier bytes of output" in lines[0]
    assert lines[-1].endswith("] line 19999")
    assert len(lines) < 1000


def test_each_pool_has_its_own_initialized_processes(client, pool):
    large = "x" * 1000
    first = swarm.Pool(1, None, tasks.remember, ["a"], client=client)
    with first, swarm.Pool(initializer=tasks.remember, initargs=[large], client=client) as second:
        seen = [result(one.submit(tasks.recall)) for one in (first, second, pool, first)]
    assert seen == [["a"], [large], [], ["a"]]


def test_process_is_replaced_after_its_calls(client):
    with swarm.Pool(1, client=client, max_tasks_per_child=2) as pool:
        calls = [(tasks.remember, "a"), (tasks.recall,), (tasks.recall,)]
        assert [result(pool.submit(*call)) for call in calls] == [None, ["a"], []]


def test_failing_initializer_fails_the_call(client):
    pool = swarm.Pool(initializer=tasks.remember, initargs=[None], client=client)
    with pool, pytest.raises(concurrent.futures.BrokenExecutor, match=r"remember\(\) failed with ValueError: no value"):
        result(pool.submit(tasks.recall))


def test_max_workers_limits_the_running_calls(client, tmp_path):
    with swarm.Pool(1, client=client) as pool:
        assert list(pool.map(tasks.hold, [str(tmp_path / "held")] * 8)) == [True] * 8


def test_reserved_cores_are_not_shared(pool, tmp_path, caplog):
    assert list(pool.map(tasks.hold_both_cores, [str(tmp_path / "held")] * 6)) == [[True, "2"]] * 6
    pool.submit(tasks.need_three_cores)
    warning = until(lambda: caplog.text, "the warning")
    assert "no worker is large enough for 3 cores, 1" in warning


def test_attach_refuses_an_unfinished_map_and_keeps_large_results_on_disk(client, pool, tmp_path, caplog, monkeypatch):
    monkeypatch.setattr("swarm.apps.functions.pool.collector.MAX_ATTACHED_BYTES", 0)
    with swarm.Pool(client=client) as first:
        next(first.map(tasks.wait_for, [str(tmp_path)] * 9, [{1}] * 9, buffersize=1))
        with pytest.raises(swarm.errors.SwarmError, match="is incomplete"):
            pool.attach(first.job)
        pool.attach(first.job, partial=True)
        assert "may be incomplete" in caplog.text
        first.submit(tasks.wait_for, str(tmp_path), {2})
    caplog.clear()

    futures = pool.attach(first.job)
    result(futures[0]).add(3)
    assert (futures[-1].exception(TEST_TIMEOUT_S), futures[-1]._result) == (None, None)
    assert (result(futures[-1]), result(futures[0])) == ({2}, {1, 3})
    assert "may be incomplete" not in caplog.text


@pytest.mark.parametrize("shuts_down", [False, True])
def test_one_thread_follows_futures_whose_callbacks_wait_for_each_other(client, pool, tmp_path, shuts_down):
    gate, errors = tmp_path / "gate", queue.Queue()
    with swarm.Pool(client=client) as first:
        futures = [pool.get_future(first.submit(tasks.wait_for, str(gate), n).id) for n in range(4)]
        threads = [thread.name for thread in threading.enumerate()]
        for future, other in zip(futures, reversed(futures), strict=True):
            future.add_done_callback(lambda _, other=other: errors.put(other.exception(TEST_TIMEOUT_S)))
        if shuts_down:
            pool.shutdown()
        gate.touch()
        assert [errors.get(timeout=TEST_TIMEOUT_S) is not None for _ in futures] == [shuts_down] * 4
    assert threads.count("pool_collect") == 1


def test_result_of_equal_blocks_is_archived(client, tmp_path):
    with swarm.Pool(client=client) as pool:
        pool.submit(tasks.wait_for, str(tmp_path), bytes(12_000_000))

    assert write_archive(client, pool.job, lambda cid, block: None).rows == 1


def test_later_pool_collects_the_calls_of_a_detached_one(client, pool, tmp_path):
    gate = tmp_path / "gate"
    with swarm.Pool(client=client) as first:
        calls = [first.submit(tasks.wait_for, str(gate), value) for value in ({1}, b"two")]
        calls.append(first.submit(tasks.look_up, "b"))
        job = first.detach()
    with pytest.raises(swarm.errors.SwarmError, match="detached") as detached:
        result(calls[0])
    assert f"pool.attach({job!r})" in detached.value.hint

    one, attached = pool.get_future(calls[0].id), pool.attach(job[-8:])
    assert not one.done()
    gate.touch()
    assert [result(future) for future in (one, *attached[:2])] == [{1}, {1}, b"two"]
    assert isinstance(failure(attached[2]), KeyError)
    assert pool.get_future(calls[1].id).result(0) == b"two"
    assert client.job(job).done
    with pytest.raises(ApiError):
        result(pool.get_future(job))


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_forked_process_gets_its_own_job(pool, tmp_path):
    gate = tmp_path / "gate"
    waiting = pool.submit(tasks.wait_for, str(gate), "parent")
    assert waiting.id
    if (pid := os.fork()) == 0:
        code = 1
        try:
            with pytest.raises(concurrent.futures.BrokenExecutor, match="forked"):
                result(waiting)
            with pool:
                code = result(pool.submit(tasks.square, 3))
        finally:
            os._exit(code)
    assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 9
    gate.touch()
    assert result(waiting) == "parent"


def test_uploaded_file_arrives_as_a_path(pool, tmp_path):
    data = random.Random(2).randbytes(2_500_000)
    (tmp_path / "my model.bin").write_bytes(data)
    file = pool.put(tmp_path / "my model.bin")
    assert list(pool.map(tasks.describe, [file] * 3)) == [["my model.bin", hashlib.sha256(data).hexdigest()]] * 3


def test_path_cannot_name_the_workers_private_files(pool, shared, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(shared[0].directory / "config"))
    (tmp_path / ".env").write_text("secret")
    (tmp_path / "link").symlink_to(tmp_path / ".env")
    key = next(shared[0].directory.glob(f"worker*/{ETH_FILE}"))
    for path in (key, tmp_path / "link", Path("/proc/self/environ")):
        assert "private files" in str(failure(pool.submit(tasks.describe, path)))
    assert result(pool.submit(tasks.echo, tmp_path, Path(".missing"))) == [[tmp_path, Path(".missing")], {}]


def test_path_names_a_workers_file_only_for_the_same_user(pool, shared, tmp_path, monkeypatch):
    diary = tmp_path / "diary.txt"
    diary.write_bytes(b"secret")
    monkeypatch.setenv("XDG_CONFIG_HOME", str(shared[0].directory / "config"))
    assert result(pool.submit(tasks.describe, diary)) == ["diary.txt", hashlib.sha256(b"secret").hexdigest()]
    assert result(pool.submit(tasks.echo, diary, bytes(100_000)))[0][0] == diary

    for config in (tmp_path / "another user", diary / "read-only"):
        monkeypatch.setenv("XDG_CONFIG_HOME", str(config))
        for value in (diary, tmp_path, PurePosixPath(diary), {"nested": [diary]}):
            assert "names the worker's own file" in str(failure(pool.submit(tasks.echo, value)))
        assert result(pool.submit(tasks.echo, tmp_path / "missing")) == [[tmp_path / "missing"], {}]
        assert result(pool.submit(tasks.describe, pool.put(diary)))[0] == "diary.txt"


def test_futures_work_with_the_standard_library(pool):
    futures = [pool.submit(tasks.add, number, 1) for number in range(5)]
    assert sorted(future.result() for future in concurrent.futures.as_completed(futures)) == [1, 2, 3, 4, 5]

    async def main():
        return await asyncio.get_running_loop().run_in_executor(pool, functools.partial(tasks.add, second="b"), "a")

    assert asyncio.run(main()) == "ab"


def test_buffersize_limits_the_calls_in_flight(pool):
    numbers = itertools.count()
    assert list(itertools.islice(pool.map(tasks.square, numbers, buffersize=4), 10)) == [n**2 for n in range(10)]
    assert next(numbers) == 14


def test_exception_reaches_the_caller_after_one_attempt(pool, client):
    error = failure(pool.submit(tasks.look_up, "b"))
    assert (error.reason, error.type_name, error.message) == ("executor_error", "KeyError", "'b'")
    assert error.traceback[-1].endswith("in look_up")
    assert str(PROJECT) not in "".join(error.__notes__)
    assert client.task(error.task).attempts == 1


@pytest.mark.parametrize("function", [tasks.fail_once, tasks.import_once_installed])
def test_exception_is_retried_on_request_or_for_a_missing_module(pool, tmp_path, function):
    assert result(pool.submit(function, str(tmp_path / "marker"))) == "second attempt"


def test_other_failures_are_named(pool):
    unsupported, overrun, crash = (
        pool.submit(function) for function in (tasks.make_object, tasks.overrun, tasks.crash)
    )
    assert "['items'] has the unsupported type object" in str(failure(unsupported))
    error = failure(overrun)
    assert error.reason == "run_too_long"
    assert "timeout=" in error.__notes__[0]
    assert failure(crash).reason == "crashed"
    assert result(pool.submit(tasks.square, 2)) == 4


def test_cancelling_kills_a_running_call(pool, client, tmp_path):
    future, pid = start_hanging(pool, tmp_path)
    assert future.cancel()
    assert concurrent.futures.wait([future], 0).done == {future}
    until(lambda: not Path("/proc", pid).exists(), "the child to be killed")
    pool.shutdown()
    assert client.job(pool.job).counts == {"cancelled": 1}


def test_cancelling_the_job_cancels_its_futures(pool, client, tmp_path):
    future, _ = start_hanging(pool, tmp_path)
    client.cancel_job(pool.job)
    with pytest.raises(concurrent.futures.CancelledError):
        result(future)


def test_rejected_submission_fails_its_calls(client):
    with swarm.Pool(client=client, reward="1gwei") as pool, pytest.raises(ApiError, match="cannot pay rewards"):
        result(pool.submit(tasks.square, 2))


def test_caller_is_told_that_no_worker_has_the_version(pool, caplog):
    pool.submit(tasks.outdated)
    warning = until(lambda: caplog.text, "the warning")
    assert f"No worker can run version 2 of {tasks.__name__}.outdated()" in warning
    assert f"swarm-worker LINK --tasks {tasks.__name__}" in warning


@pytest.mark.smoke
def test_example_runs_locally(scene):
    script = start_script(scene, EXAMPLE.read_text(), "words")
    assert script.wait(TEST_TIMEOUT_S) == 0
    assert (script.out.read_text(), script.log.read_text()) == ("3\n", "")


def test_example_waits_for_a_worker_and_survives_a_restart_of_the_root(scene):
    root = scene.root("--p2p", "off")
    script = start_script(scene, EXAMPLE.read_text(), "words")
    until(lambda: "swarm-worker LINK --tasks words" in script.log.read_text(), "the warning", guard=[script])
    root.kill()
    root.start()
    scene.worker(root, "--p2p", "off", "--tasks", str(EXAMPLE), name="worker")
    assert script.wait(TEST_TIMEOUT_S) == 0
    assert script.out.read_text() == "3\n"


def test_missing_main_guard_is_explained(scene):
    script = start_script(scene, EXAMPLE.read_text().replace('if __name__ == "__main__":', "if True:"))
    assert script.wait(TEST_TIMEOUT_S) == 1
    assert 'if __name__ == "__main__":' in script.log.read_text()


def test_program_waits_for_its_calls_at_exit(scene):
    script = start_script(
        scene,
        """
        import swarm

        @swarm.task
        def double(number):
            return 2 * number

        if __name__ == "__main__":
            swarm.Pool().submit(double, 21).add_done_callback(lambda future: print(future.result()))
        """,
    )
    assert script.wait(TEST_TIMEOUT_S) == 0
    assert (script.out.read_text(), script.log.read_text()) == ("42\n", "")


def test_interrupt_cancels_the_job(scene):
    root = scene.root("--p2p", "off")
    script = start_script(scene, EXAMPLE.read_text(), "words")
    until(lambda: "No worker has words.count_words()" in script.log.read_text(), "the warning", guard=[script])
    script.signal(signal.SIGINT)
    script.wait(TEST_TIMEOUT_S)
    with Client(root.url, root.operator_key) as client:
        (job,) = client.jobs()
    assert (job.done, job.counts) == (True, {"cancelled": 2})
