"""Tests that a killed test run leaves no processes, and that the next run removes its files."""

from __future__ import annotations

import os
import select
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from harness.patience import TEST_TIMEOUT_S
from harness.pidfd import pidfd_send_signal
from harness.scene import PROJECT
from harness.tied import make_run_directory, tied
from swarm.system.platform.pidfd import open_pidfd

#: Programs that start a service, print its PIDs and wait to be killed.
RUNS = {
    "postgresql": """
        from harness.services.postgres import postgres_cluster
        with postgres_cluster(durable=False) as cluster:
            report(cluster.process.pid)
    """,
    "kubo": """
        from harness.services.kubo import running_kubo
        with running_kubo(directory / "kubo") as daemon:
            report(daemon.process.pid)
    """,
    "redis": """
        from harness.services.redis_server import running_redis
        with running_redis(directory) as server:
            report(server.client.info()["process_id"])
    """,
    "hardhat": """
        from harness.services.hardhat import running_hardhat
        with running_hardhat() as node:
            report(node.process.pid)
    """,
    "root and worker": """
        from harness.scene import Scene
        with Scene(directory) as scene:
            root = scene.root("--p2p", "off")
            worker = scene.worker(root, "--p2p", "off", name="alice")
            report(root.process.pid, worker.process.pid)
    """,
    "demo": """
        from harness.scene import until
        from tests.acceptance.test_demo import start
        demo = start(directory, directory / "out", "--unpaid")
        until(lambda: "root listening at" in (directory / "out").read_text(), "the demo's root")
        threads = Path(f"/proc/{demo.pid}/task").glob("*/children")
        started = [pid for thread in threads for pid in thread.read_text().split()]
        assert started
        report(demo.pid, *started)
    """,
}
PREAMBLE = """
import sys, time
from pathlib import Path
directory = Path(sys.argv[1])
def report(*pids):
    print(*pids, flush=True)
    sys.stdin.read()
"""


def _wait_for_exit(process: int) -> bool:
    """Wait for a pidfd's process to exit, and return whether it did."""
    return bool(select.select([process], [], [], TEST_TIMEOUT_S)[0])


@pytest.mark.exhaustive
@pytest.mark.hardhat
@pytest.mark.kubo
@pytest.mark.postgres
@pytest.mark.redis
@pytest.mark.parametrize("services", RUNS)
def test_killed_run_leaves_no_processes(services: str, tmp_path: Path) -> None:
    program = PREAMBLE + "if True:" + RUNS[services]
    command = tied([sys.executable, "-c", program, tmp_path])
    environment = {**os.environ, "TMPDIR": str(tmp_path)} if services == "demo" else None
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, cwd=PROJECT, env=environment) as run:
        assert run.stdout is not None
        pids = [int(pid) for pid in run.stdout.readline().split()]
        assert pids, f"{services} didn't start"
        pidfds = [open_pidfd(pid) for pid in pids]
        run.kill()
    try:
        assert [pid for pid, pidfd in zip(pids, pidfds, strict=True) if not _wait_for_exit(pidfd)] == []
    finally:
        for pidfd in pidfds:
            if not select.select([pidfd], [], [], 0)[0]:
                pidfd_send_signal(pidfd, signal.SIGKILL)
            os.close(pidfd)


@pytest.mark.slow
def test_next_run_removes_directories_of_killed_runs(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    exited = subprocess.Popen(["true"])
    exited.wait(TEST_TIMEOUT_S)
    killed = tmp_path / f"cluster-{exited.pid}-abc"
    others = tmp_path / f"cluster-{os.getppid()}-abc", tmp_path / "cluster-of-mine", tmp_path / "cluster-1x-abc"
    for directory in (killed, *others):
        (directory / "data").mkdir(parents=True)

    fresh = make_run_directory("cluster")

    assert set(tmp_path.iterdir()) == {fresh, *others}
