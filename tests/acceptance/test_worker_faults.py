"""A worker on a full disk, and two workers that use copies of one data directory."""

from __future__ import annotations

import contextlib
import shutil
from pathlib import Path

import pytest

from harness.preloaded import run
from harness.scene import Root, Scene, command, noop, until

pytestmark = pytest.mark.slow


def fill(path: Path) -> None:
    with contextlib.suppress(OSError), path.open("ab", buffering=0) as file:
        while True:
            file.write(bytes(4096))


def list_alerts(root: Root) -> list[str]:
    return [alert["code"] for alert in root.api.call("GET", "/v1/status").ok().get("alerts", ())]


def complete(root: Root, job: str) -> None:
    until(lambda: root.api.job(job).get("done"), "the job to end")
    assert {(task["status"], task["attempts"]) for task in root.api.tasks_of(job)} == {("completed", 1)}


@pytest.mark.netns
def test_worker_waits_for_disk_space_at_startup_and_while_it_runs(scene: Scene) -> None:
    root = scene.root("--p2p", "off", "--host-rate", "0")
    disk = scene.directory / "disk"
    disk.mkdir()
    script = 'mount -t tmpfs -o size=8m tmpfs "$0"; cat /dev/zero >"$0/ballast" 2>/dev/null; exec "$@" >>"$0/output"'
    argv = [*command("swarm-worker"), root.join_link, "--data", str(disk / "worker"), "--p2p", "off"]
    worker = scene.start("worker", ["unshare", "--mount", "sh", "-c", script, str(disk), *argv])
    ballast = Path(f"/proc/{worker.pid}/root{disk}/ballast")  # in the worker's mount namespace
    until(lambda: worker.events("waiting_for_disk_space"), "the worker to wait", guard=[worker])
    ballast.unlink()
    complete(root, root.api.submit([noop(size=1000)])["job"])

    fill(ballast)
    job = root.api.submit([noop(size=1000) for _ in range(20)])["job"]
    until(lambda: list_alerts(root) == ["worker_stalled"], "the alert", guard=[worker])
    until(lambda: not root.api.job(job)["counts"].get("active"), "the worker to hold no task", guard=[worker])
    ballast.unlink()

    complete(root, job)
    assert len(worker.events("worker_started")) == 1
    assert worker.stop() == 0


def test_copy_of_a_data_directory_backs_off_and_explains_the_remedy(scene: Scene) -> None:
    root = scene.root("--p2p", "off", "--host-rate", "0")
    original = scene.worker(root, "--p2p", "off", name="original")
    original.process.stop()
    shutil.copytree(original.data, scene.directory / "worker-clone")
    original.start()
    workers = [original, scene.worker(root, "--p2p", "off", name="clone")]

    (waiting,) = until(lambda: [each for each in workers if each.process.events("worker_stalled")], "one to back off")
    until(lambda: list_alerts(root) == ["duplicate_identity"], "the alert")
    complete(root, root.api.submit([noop() for _ in range(8)])["job"])

    assert not waiting.process.events("task_completed")
    remedy = "--data NEW_DIRECTORY"
    until(lambda: remedy in run("swarm-worker", "status", "--data", str(waiting.data)).stdout, "the status")
    assert remedy in run("swarm", "doctor", "--data", str(waiting.data)).stdout
    assert waiting.process.stop() == 0
