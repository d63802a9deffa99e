"""``swarm.Pool`` with a real root and a real worker, and on the local swarm."""

import asyncio
import base64
import concurrent.futures
import functools
import hashlib
import itertools
import json
import random
import signal
import sys
import textwrap
from pathlib import Path

import pytest

import swarm
from swarm.client import Client
from swarm.content import cid
from swarm.content.manifest import decode_manifest
from swarm.errors import ApiError
from tests.acceptance import pool_tasks as tasks
from tests.acceptance.harness import PROJECT, Scene, until
from tests.patience import TEST_TIMEOUT_S

EXAMPLE = PROJECT / "docs" / "examples" / "words.py"

pytestmark = pytest.mark.xdist_group("pool")  # so that the swarm is started only once


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    with Scene(tmp_path_factory.mktemp("pool")) as scene:
        root = scene.root("--p2p", "off")
        environment = {"PYTHONPATH": str(PROJECT), "POOL_TASKS_VERSION": "1"}
        scene.worker(root, "--p2p", "off", "--tasks", tasks.__name__, name="worker", env=environment)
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


def result(future):
    return future.result(TEST_TIMEOUT_S)


def failure(future):
    with pytest.raises(swarm.TaskError) as raised:
        result(future)
    return raised.value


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
    assert (job.name, job.done, job.counts) == (f"{tasks.__name__}.square", True, {"completed": 202})
    rows = [json.loads(line) for line in scene.swarm("results", pool.job).splitlines()]
    assert {row["call"]: row["result"] for row in rows} == {call: number**2 for call, number in enumerate(numbers)}


def test_values_arrive_unchanged(pool):
    value = {"z": [b"\0\xff", -(2**200), 1.0, True, None, "\0é"], "a": {"$bytes": "x"}}
    assert repr(result(pool.submit(tasks.echo, value, fn=(1, 2)))) == repr([[value], {"fn": [1, 2]}])


def test_large_values_travel_by_cid(pool, client):
    data = random.Random(1).randbytes(3_000_000)
    assert result(pool.submit(tasks.echo, data)) == [[data], {}]

    (task,) = client.tasks(job=pool.job)
    encoded = {"$bytes": base64.b64encode(data).decode()}
    arguments = json.dumps([[encoded], {}], separators=(",", ":")).encode()
    assert task.spec["arguments"] == {"cid": cid.build(arguments).root, "size_bytes": len(arguments)}
    (outcome,) = decode_manifest(client.content(task.result)).outcomes
    assert json.loads(client.content(outcome.records.cid)) == {"result": [[encoded], {}]}


def test_uploaded_file_arrives_as_a_path(pool, tmp_path):
    data = random.Random(2).randbytes(2_500_000)
    (tmp_path / "my model.bin").write_bytes(data)
    file = pool.put(tmp_path / "my model.bin")
    assert list(pool.map(tasks.describe, [file] * 3)) == [["my model.bin", hashlib.sha256(data).hexdigest()]] * 3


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
    unsupported, overrun, crash = (pool.submit(function) for function in (tasks.make_set, tasks.overrun, tasks.crash))
    assert "['items'] has the unsupported type set" in str(failure(unsupported))
    assert failure(overrun).reason == "run_too_long"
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
