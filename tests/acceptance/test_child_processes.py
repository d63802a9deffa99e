"""The child processes of a real ``swarm-worker --tasks``."""

import contextlib
import os
import re
import signal

import msgspec
import pytest

from harness.patience import TEST_TIMEOUT_S
from harness.scene import until
from tests.process_state import find_descendants, list_processes
from tests.rendezvous.apps.functions.test_function_calls import build_call
from tests.swarm.apps.functions.test_children import ONE_FUNCTION, SAMPLES

pytestmark = pytest.mark.slow

OPTIONS = ("--tasks", SAMPLES, "--p2p", "off")


@pytest.fixture
def root(scene):
    return scene.root("--p2p", "off")


def submit(root, *calls):
    return root.api.submit(msgspec.to_builtins(calls))["job"]


def start_hanging(root, report):
    """Submit a call that hangs, and return its job and the process IDs of its child and grandchild."""
    job = submit(root, build_call("hang", str(report)))
    until(report.exists, "the call to start")
    return job, set(map(int, report.read_text().split()))


def wait_for_exit(pids):
    until(lambda: not pids & list_processes().keys(), "the processes to exit")


@pytest.mark.parametrize("calls", [3, pytest.param(100, marks=pytest.mark.exhaustive)])
def test_worker_survives_hanging_calls_and_sigterm_leaves_no_process(scene, root, tmp_path, calls):
    alice = scene.worker(root, *OPTIONS, "--processes", "2", "--grace", "0.1", name="alice")

    job = submit(root, *(build_call("hang", number=n, max_run_s=0.01, max_attempts=1) for n in range(calls)))
    assert root.api.wait_done(job)["counts"] == {"failed": calls}
    assert {task["reason"] for task in root.api.tasks_of(job)} == {"run_too_long"}
    assert root.api.wait_done(submit(root, build_call("echo")))["counts"] == {"completed": 1}

    _, hanging = start_hanging(root, tmp_path / "pids")
    descendants = set(find_descendants(alice.process.pid))
    assert hanging <= descendants
    assert alice.process.stop() == 0
    wait_for_exit(descendants)


def test_cancelling_a_call_or_killing_the_worker_ends_its_processes(scene, root, tmp_path):
    alice = scene.worker(root, *OPTIONS, name="alice")

    job, pids = start_hanging(root, tmp_path / "cancelled")
    root.api.call("POST", f"/v1/jobs/{job}/cancel").ok()
    wait_for_exit(pids)

    _, pids = start_hanging(root, tmp_path / "killed")
    alice.kill()
    wait_for_exit(pids)


@pytest.mark.parametrize(("number", "is_worker_first"), [(signal.SIGHUP, True), (signal.SIGTERM, False)])
def test_signal_to_every_process_costs_no_attempt(scene, root, tmp_path, number, is_worker_first):
    alice = scene.worker(root, *OPTIONS, name="alice")
    job, pids = start_hanging(root, tmp_path / "pids")

    if is_worker_first:
        alice.process.signal(number)
        until(lambda: alice.process.events("drain_began"), "the worker to drain")
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):  # it has ended with its parent
            os.kill(pid, number)
    if not is_worker_first:
        wait_for_exit(pids)
        alice.process.signal(number)

    assert alice.process.wait(TEST_TIMEOUT_S) == 0
    assert [(task["status"], task.get("attempts", 0)) for task in root.api.tasks_of(job)] == [("pending", 0)]
    assert not alice.process.events("task_failed")


def test_workers_share_slow_calls_and_finish_them_after_ctrl_c(scene, root, tmp_path):
    gate = tmp_path / "gate"
    job = submit(root, *(build_call("wait_for", str(gate), number=n) for n in range(4)))
    workers = scene.workers(root, *OPTIONS, "--processes", "1", names=("alice", "bob"))

    until(lambda: len(list(tmp_path.glob("gate.*"))) == 2, "each worker to start a call")
    assert root.api.job(job)["counts"] == {"active": 2, "pending": 2}
    for worker in workers:
        worker.process.signal(signal.SIGINT)
        until(lambda worker=worker: worker.process.events("drain_began"), "the worker to drain")
    gate.touch()

    assert [worker.process.wait(TEST_TIMEOUT_S) for worker in workers] == [0, 0]
    assert root.api.job(job)["counts"] == {"completed": 2, "pending": 2}
    assert not any(worker.process.events("task_deferred") for worker in workers)


@pytest.mark.parametrize(
    ("source", "hint"),
    [
        ("try:\n    {}[1]\nexcept KeyError:\n    import missing", 'unusable.py", line 4'),
        ("".join(ONE_FUNCTION.replace("one", f"f{n}") for n in range(300)), "among several workers"),
    ],
    ids=["broken", "too_many_functions"],
)
def test_unusable_module_stops_the_worker_with_one_error(scene, tmp_path, source, hint):
    module = tmp_path / "unusable.py"
    module.write_text(source)
    options = ["--tasks", str(module), "--data", str(tmp_path / "worker"), "--p2p", "off"]
    process = scene.start("worker", ["swarm-worker", "http://127.0.0.1:9", *options])

    assert process.wait(TEST_TIMEOUT_S) == 2
    error = re.search(r"(?m)^error: --tasks.+\n((?: +.+\n)*)\Z", process.log.read_text())
    assert hint in error[1]


def test_worker_offers_more_than_64_functions(scene, root, tmp_path):
    script = tmp_path / "many.py"
    script.write_text("".join(ONE_FUNCTION.replace("one", f"{'f' * 25}{n}") for n in range(240)))
    scene.worker(root, "--tasks", str(script), "--p2p", "off", name="alice")

    assert root.api.wait_done(submit(root, build_call(f"many.{'f' * 25}239")))["counts"] == {"completed": 1}


def test_slow_calls_are_shared_even_right_after_quick_ones(scene, root, tmp_path):
    scene.workers(root, *OPTIONS, "--processes", "1", names=("alice", "bob"))
    root.api.wait_done(submit(root, *(build_call("get_pid", number=n) for n in range(200))))

    job = submit(root, *(build_call("wait_for", str(tmp_path / "gate"), number=n) for n in range(4)))
    until(lambda: len(list(tmp_path.glob("gate.*"))) == 2, "each worker to start a call")
    until(lambda: root.api.job(job)["counts"] == {"active": 2, "pending": 2}, "the other calls to be released")
    (tmp_path / "gate").touch()

    assert root.api.wait_done(job)["counts"] == {"completed": 4}
