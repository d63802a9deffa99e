"""The priority and the memory limit of real child processes."""

import os
import subprocess
import sys
from pathlib import Path

import psutil
import pytest
import trio

from swarm.apps.functions.child import NICENESS
from swarm.apps.functions.children import open_children
from swarm.apps.functions.watch import CHECK_INTERVAL_S, Limits, ProcessTree
from swarm.errors import ConfigurationError
from swarm.executors.base import TaskDeferred, TaskFailed
from swarm.wire.workers import Resources
from tests.swarm.apps.functions.test_children import failure_of, open_caller, wait_until

pytestmark = pytest.mark.slow

MB = 1_000_000
LIMITS = Limits(memory_bytes=300 * MB)
FUNCTIONS = """
import mmap, os, subprocess, sys, time
from pathlib import Path
import swarm

KEPT = []

@swarm.task
def get_priority():
    return [os.getpid(), os.nice(0)]

@swarm.task
def hold(size_bytes, gate=None):
    KEPT.append(b"x" * size_bytes)
    if gate is not None:
        Path(gate + ".started").touch()
        while not os.path.exists(gate):
            time.sleep(0.01)
    return os.getpid()

@swarm.task
def hold_in_descendant(command, size_bytes, report):
    program = f"import os, signal; print(os.getpid(), flush=True); kept = b'x' * {size_bytes}; signal.pause()"
    with open(report, "w") as output:
        subprocess.run(["sh", "-c", command, sys.executable, program], stdout=output)
    time.sleep(10**6)

@swarm.task
def reserve_and_share(size_bytes, duration_s):
    reserved = mmap.mmap(-1, 100 * size_bytes, mmap.MAP_PRIVATE, mmap.PROT_READ)
    shared = b"x" * size_bytes
    for _ in range(4):
        if os.fork() == 0:
            time.sleep(duration_s)
            os._exit(0)
    return [os.wait()[1] for _ in range(4)]
"""


@pytest.fixture
def module(tmp_path):
    (tmp_path / "guest.py").write_text(FUNCTIONS)
    return str(tmp_path / "guest.py")


def has_exited(pid):
    try:
        return psutil.Process(pid).status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


async def test_functions_run_at_low_priority(tmp_path, module):
    expected = max(NICENESS, os.nice(0))
    async with open_caller(tmp_path, module) as call:
        pid, niceness = await call("guest.get_priority")
        assert niceness == expected
        autogroup = Path(f"/proc/{pid}/autogroup")
        await wait_until(lambda: not autogroup.exists() or autogroup.read_text().endswith(f"nice {expected}\n"))


async def test_memory_limit_fails_only_the_largest_call(tmp_path, module):
    gate = tmp_path / "gate"
    results = []

    async def hold_less():
        results.append(await call("guest.hold", 60 * MB, str(gate)))

    async with open_caller(tmp_path, module, size=2, limits=LIMITS) as call, trio.open_nursery() as nursery:
        nursery.start_soon(hold_less)
        await wait_until((tmp_path / "gate.started").exists)
        failure = await failure_of(call("guest.hold", 240 * MB, str(tmp_path / "never")))  # alone, it would fit
        gate.touch()

    assert failure.reason == "crashed"
    assert "was killed because the worker's functions together exceeded its --max-memory of 300 MB" in failure.detail
    assert len(results) == 1


@pytest.mark.parametrize(("size", "error"), [(2, TaskDeferred), (4, TaskFailed)], ids=["within its share", "above it"])
async def test_a_call_within_its_reservation_outlives_a_smaller_one(tmp_path, module, size, error):
    gate = tmp_path / "gate"
    async with open_caller(tmp_path, module, size=size, limits=LIMITS) as call, trio.open_nursery() as nursery:
        nursery.start_soon(lambda: call("guest.hold", 200 * MB, str(gate), resources=Resources(1, 260 * MB, 0)))
        await wait_until((tmp_path / "gate.started").exists)
        with pytest.raises(error, match="--max-memory"):
            await call("guest.hold", 100 * MB, str(tmp_path / "never"))
        gate.touch()


async def test_idle_children_stay_while_memory_allows(tmp_path, module):
    async with open_caller(tmp_path, module, limits=LIMITS) as call:

        def hold(number, size_bytes):  # each reservation needs another child
            return call("guest.hold", size_bytes, resources=Resources(1, number, 0))

        pids = [await hold(number, 50 * MB) for number in range(3)]
        assert [await hold(number, 0) for number in range(3)] == pids
        await hold(2, 120 * MB)
        await wait_until(lambda: has_exited(pids[0]))
        assert await hold(2, 0) == pids[2]


async def test_ending_a_job_releases_its_calls_and_ends_its_idle_children(tmp_path, module):
    async def run_long_call():
        with pytest.raises(TaskDeferred, match="paused"):
            await call("guest.hold", 0, str(tmp_path / "gate"))

    async with open_caller(tmp_path, module, size=2) as call, trio.open_nursery() as nursery:
        idle = await call("guest.hold", 0, max_calls_per_child=9)
        nursery.start_soon(run_long_call)
        await wait_until((tmp_path / "gate.started").exists)
        (presence,) = call.children.jobs.values()
        assert presence.core_s > presence.past_core_s > 0
        finished_s = presence.past_core_s
        await call.children.end_job(presence.job, "paused", keep_totals=True)
        assert has_exited(idle)
    assert call.children.jobs == {presence.job: presence}
    assert presence.core_s == finished_s


async def test_idle_child_is_killed_instead_of_a_larger_busy_one(tmp_path, module):
    gate = tmp_path / "gate"
    async with open_caller(tmp_path, module, size=2, limits=LIMITS) as call, trio.open_nursery() as nursery:
        idle = await call("guest.hold", 120 * MB, resources=Resources(1, MB, 0))
        nursery.start_soon(call, "guest.hold", 200 * MB, str(gate))
        await wait_until(lambda: has_exited(idle))
        gate.touch()


@pytest.mark.parametrize("command", ['setsid --wait "$0" -c "$1"', '"$0" -c "$1" &'], ids=["session", "orphan"])
async def test_descendants_count_and_are_killed(tmp_path, module, command):
    report = tmp_path / "pid"
    async with open_caller(tmp_path, module, limits=LIMITS) as call:
        failure = await failure_of(call("guest.hold_in_descendant", command, 320 * MB, str(report)))
        assert "--max-memory of 300 MB" in failure.detail
        await wait_until(lambda: has_exited(int(report.read_text())))


@pytest.mark.sandbox
def test_tree_includes_processes_in_another_pid_namespace():
    command = ["unshare", "--user", "--pid", "--fork", "setsid", sys.executable, "-c", "print(flush=True); input()"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True) as launcher:
        launcher.stdout.readline()
        tree = ProcessTree(launcher.pid)
        tree.update(set(psutil.pids()))
        programs = sorted(process.cmdline()[0] for process in tree.processes.values())
        launcher.communicate(b"\n")
    assert programs == sorted(["unshare", sys.executable])


async def test_address_space_and_shared_pages_do_not_exceed_the_limit(tmp_path, module):
    async with open_caller(tmp_path, module, limits=LIMITS) as call:
        assert await call("guest.reserve_and_share", 100 * MB, 4 * CHECK_INTERVAL_S) == [0] * 4


async def test_limit_lowers_the_offered_memory_and_applies_to_imports(tmp_path):
    async with open_children([], 1, os.environ, limits=LIMITS) as children:
        assert children.capacity.memory_bytes == LIMITS.memory_bytes

    (tmp_path / "large.py").write_text("import signal\nMODEL = b'x' * 320_000_000\nsignal.pause()\n")
    with pytest.raises(ConfigurationError, match=r"imports the modules was killed because .* --max-memory of 300 MB"):
        async with open_children([str(tmp_path / "large.py")], 1, os.environ, limits=LIMITS):
            pass
