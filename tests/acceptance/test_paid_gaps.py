"""What a paid job costs if its calls have gaps. Only completed tasks are paid."""

import collections
import os
import sys

import pytest

from harness.caller import Caller
from harness.package_index import Index, list_files, write_files
from harness.payments import REWARD, paying_on
from harness.preloaded import run
from harness.scene import PROJECT, Scene

pytestmark = pytest.mark.slow

CALLS = 40
PROGRAM = """
import collections, contextlib, os, tempfile, time
import swarm, swarm.errors

{source}

if __name__ == "__main__":
    with swarm.{pool}(reward="{reward}wei", settle="channel", accept_gaps={accept_gaps}) as pool:
        futures = [pool.submit(f, n) for n in range({calls})]
        names = [type(future.exception() or future.result()).__name__ for future in futures]
        try:
            list(pool.map(f, range({mapped}), chunksize=2))
        except swarm.errors.GapError:
            names.append("GapError")
    print(dict(collections.Counter(names)))
"""
MISSES_FILE = """
def f(n):
    return os.path.exists("rates.json")
"""
MISSES_PACKAGE = """
def f(n):
    try:
        return __import__("the" + "me").VERSION
    except ImportError:
        return None
"""
FAILS_FIRST = MISSES_PACKAGE.replace("    try:", "    if not n:\n        raise ValueError\n    try:")
#: Its calls with a gap sleep, so that a pool has many seconds in which to withdraw the others.
MISSES_PACKAGE_LATER = MISSES_PACKAGE.replace("    try:", "    if not n:\n        return ''\n    try:").replace(
    "return None", "time.sleep(1)"
)
LOSES_OUTPUT = """
def f(n):
    with contextlib.suppress(OSError), open(f"{n}.txt", "w") as file:
        file.write("output")
    return n
"""
NAMES_TEMPORARY_FILE = """
def f(n):
    return tempfile.mkstemp()[1]
"""
each_pool = pytest.mark.parametrize("pool", ["Pool", "ProcessPoolExecutor"])


@pytest.fixture(scope="module")
def paid_swarm(hardhat, needs_sandbox, tmp_path_factory):
    directory = tmp_path_factory.mktemp("paid_gaps")
    index = Index(directory / "index")
    index.add("theme", "1.0")
    with paying_on(hardhat, directory) as paid, Scene(directory) as scene:
        root = scene.root("--p2p", "off", *paid.options)
        assert run("swarm-root", "code", "allow", "operator", "--data", str(root.data)).returncode == 0
        variables = {**index.environment, "UV_COMPILE_BYTECODE": "0"}  # an owner's preference must not stop builds
        scene.worker(root, "--p2p", "off", "--accept-code", "--processes", "2", name="attic", env=variables)
        yield root, index


@pytest.fixture
def run_job(paid_swarm, tmp_path):
    """A function that runs a paid job. It returns the types of the calls' outcomes, and the tasks' statuses."""
    root, index = paid_swarm
    variables = {"SWARM_URL": root.url, "SWARM_KEY": root.operator_key, "PIP_CONFIG_FILE": os.devnull}
    variables |= {"PYTHONPATH": f"{PROJECT}:{tmp_path}/site", "HOME": f"{tmp_path}/home", **index.environment}
    write_files(tmp_path / "site", list_files("theme", "1.0"))

    def run_job(pool, source, calls=CALLS, *, mapped=0, accept_gaps=False):
        program = PROGRAM.format(
            source=source, pool=pool, reward=REWARD, calls=calls, mapped=mapped, accept_gaps=accept_gaps
        )
        with Caller(tmp_path, variables) as caller:
            done = caller.run(sys.executable, "job.py", files={"job.py": program, "rates.json": "{}"})
        assert done.returncode == 0, done.stderr
        job = root.api.call("GET", "/v1/jobs", limit=1).ok()["items"][0]
        return done.stdout.strip(), collections.Counter(task["status"] for task in root.api.tasks_of(job["id"]))

    return run_job


@each_pool
def test_a_function_that_keeps_missing_a_file_is_not_paid_for_its_waiting_calls(run_job, pool):
    outcomes, statuses = run_job(pool, MISSES_FILE)
    assert outcomes == str({"GapError": CALLS})
    assert statuses == {"completed": 3}


@each_pool
def test_a_package_that_the_first_call_misses_costs_one_reward(run_job, pool):
    assert run_job(pool, MISSES_PACKAGE, 6) == (str({"str": 6}), {"completed": 7})


@each_pool
def test_a_package_that_the_first_chunk_misses_costs_one_reward(run_job, pool):
    assert run_job(pool, MISSES_PACKAGE, 0, mapped=8) == ("{}", {"completed": 5})


def test_the_second_call_runs_alone_if_the_first_fails(run_job):
    assert run_job("Pool", FAILS_FIRST, 6) == (str({"ValueError": 1, "str": 5}), {"failed": 1, "completed": 6})


OUTLASTS_TRIAL = """
import time, swarm

def f(n):
    time.sleep(0 if n else 3600)
    return n

if __name__ == "__main__":
    from swarm.apps.functions.pool import trials
    trials.MAX_RUNNING_CHECKS = 1
    with swarm.Pool(reward="{reward}wei", settle="channel") as pool:
        first, *others = [pool.submit(f, n) for n in range(4)]
        print([future.result() for future in others], first.done())
        first.cancel()
"""
DETACHES = """
import time, swarm

def f(n):
    time.sleep(3600)

if __name__ == "__main__":
    pool = swarm.Pool(reward="{reward}wei", settle="channel")
    futures = [pool.submit(f, n) for n in range(5)]
    futures[0].id
    print(pool.detach())
"""


def test_the_other_calls_start_while_a_long_first_call_runs(paid_swarm, tmp_path):
    root, index = paid_swarm
    variables = {"SWARM_URL": root.url, "SWARM_KEY": root.operator_key, "PYTHONPATH": str(PROJECT), **index.environment}
    with Caller(tmp_path, variables) as caller:
        done = caller.run(sys.executable, "job.py", files={"job.py": OUTLASTS_TRIAL.format(reward=REWARD)})
    assert done.stdout == "[1, 2, 3] False\n", done.stderr


def test_detaching_does_not_wait_for_the_first_call(paid_swarm, tmp_path):
    root, index = paid_swarm
    variables = {"SWARM_URL": root.url, "SWARM_KEY": root.operator_key, "PYTHONPATH": str(PROJECT), **index.environment}
    with Caller(tmp_path, variables) as caller:
        job = caller.run(sys.executable, "job.py", files={"job.py": DETACHES.format(reward=REWARD)}).stdout.strip()
    assert root.api.call("POST", f"/v1/jobs/{job}/cancel").ok()["changed"] == 5


@each_pool
def test_waiting_calls_are_paid_once_if_a_later_call_adds_a_package(run_job, pool):
    outcomes, statuses = run_job(pool, MISSES_PACKAGE_LATER)
    assert outcomes == str({"str": CALLS})
    assert CALLS < statuses["completed"] < 1.5 * CALLS


@pytest.mark.parametrize(
    ("pool", "source"),
    [("Pool", LOSES_OUTPUT), ("Pool", NAMES_TEMPORARY_FILE), ("ProcessPoolExecutor", LOSES_OUTPUT)],
    ids=["output", "temporary-file", "drop-in"],
)
def test_a_gap_that_the_worker_can_see_is_not_paid_unless_it_is_accepted(run_job, pool, source):
    outcomes, statuses = run_job(pool, source, 2)
    assert outcomes == str({"GapError": 2})
    assert statuses.keys() <= {"failed", "cancelled"}

    outcomes, statuses = run_job(pool, source, 2, accept_gaps=True)
    assert "Error" not in outcomes
    assert statuses == {"completed": 2}


@each_pool
def test_a_chunk_without_a_usable_result_is_not_paid(run_job, pool):
    assert run_job(pool, LOSES_OUTPUT, 0, mapped=2) == (str({"GapError": 1}), {"failed": 1})


def test_later_calls_do_not_inherit_a_gap_that_has_failed_a_task(run_job):
    outcomes, statuses = run_job("Pool", LOSES_OUTPUT.replace("    with ", "    if n:\n        return n\n    with "), 6)
    assert outcomes == str({"GapError": 1, "int": 5})
    assert statuses == {"failed": 1, "completed": 5}
