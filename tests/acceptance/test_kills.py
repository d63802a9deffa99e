"""Tests that every task finishes exactly once when processes are killed."""

from __future__ import annotations

import os
import random
import threading
import time
from pathlib import Path

import pytest

from harness.exactly_once import assert_finished_once
from harness.free_port import free_port
from harness.patience import TEST_TIMEOUT_S
from harness.scene import PLAIN_HTTP, Scene, Worker, noop, until
from swarm.model import Reason, Status
from tests.acceptance.plugins import POISON, install
from tests.acceptance.proxy import Proxy, Verdict
from tests.acceptance.submitter import Submitter

pytestmark = pytest.mark.slow

#: Set the variable to try other kills.
SEED = int(os.environ.get("KILLS_SEED", "1"))
ROOT_KILLS = 10
SUBMISSIONS_PER_KILL, TASKS_PER_SUBMISSION = 3, 8
WORKERS_KILLED_TO_GIVE_UP = 3
#: The first restart does not count.
RESTARTS_TO_GIVE_UP = 1 + 3
NO_PEERS = ("--p2p", "off")


def test_tasks_complete_once_when_workers_are_killed(scene: Scene) -> None:
    root = scene.root("--host-rate", "0")
    workers = scene.workers(root, "--slots", "4", names=("alice", "bob"))
    job = root.api.submit([noop(sleep_s=0.3) for _ in range(40)])["job"]

    for victim in (*workers, *workers):
        until(lambda victim=victim: _has_active_task(victim, job), f"{victim.name} to hold a task")
        victim.kill()
        victim.start()

    assert root.api.wait_done(job)["counts"] == {"completed": 40}
    for task in root.api.tasks_of(job):
        assert_finished_once(root.api.history(task["id"]))


def test_worker_killed_during_upload_reports_result_after_restart(scene: Scene) -> None:
    uploading = threading.Event()

    def hold_first_upload(chunk: bytes) -> Verdict:
        if b"POST /v1/blocks" not in chunk or uploading.is_set():
            return Verdict.FORWARD
        uploading.set()
        return Verdict.HOLD

    port = free_port()
    with Proxy(("127.0.0.1", port), on_upstream=hold_first_upload) as proxy:
        # Make the proxy the public URL, so that uploads also go through it.
        root = scene.root(*NO_PEERS, "--host-rate", "0", "--public-url", f"http://127.0.0.1:{proxy.port}", port=port)
        alice = scene.worker(root, *NO_PEERS, name="alice", env=PLAIN_HTTP)
        task = root.api.submit([noop(size=1_500_000)])["tasks"][0]["id"]  # too large for the session
        assert uploading.wait(TEST_TIMEOUT_S), "no upload reached the proxy"
        alice.kill()
        assert root.api.task(task)["status"] == "active"
        alice.start()
        until(lambda: root.api.task(task)["status"] == "completed", "the result to be recorded")
        history = root.api.history(task)
        assert root.api.task(task)["attempts"] == 1

    assert_finished_once(history)


def test_tasks_complete_once_when_root_is_killed_at_random(scene: Scene) -> None:
    rng = random.Random(SEED)
    root = scene.root("--host-rate", "0")
    scene.workers(root, names=("alice", "bob"))
    job = root.api.submit([noop()])["job"]
    submissions = SUBMISSIONS_PER_KILL * ROOT_KILLS
    batches = [[noop(sleep_s=0.15) for _ in range(TASKS_PER_SUBMISSION)] for _ in range(submissions)]
    submitter = Submitter(job, lambda: root.api, batches)
    for _ in range(ROOT_KILLS):
        submitter.allow(SUBMISSIONS_PER_KILL)
        time.sleep(rng.uniform(0.0, 0.5))
        root.kill()
        root.start()
    submitter.finish()

    total = 1 + submissions * TASKS_PER_SUBMISSION
    assert root.api.wait_done(job)["counts"] == {"completed": total}
    assert root.api.count_credit() == total
    task_ids = [task["id"] for task in root.api.tasks_of(job)]
    assert len(set(task_ids)) == len(task_ids) == total
    for task in task_ids:
        assert_finished_once(root.api.history(task))


def test_poison_task_fails_after_killing_three_workers(scene: Scene, tmp_path: Path) -> None:
    poisoned_env = install(tmp_path / "plugins", POISON)
    root = scene.root(*NO_PEERS, "--host-rate", "0", "--first-lease", "2")
    victims = scene.workers(root, *NO_PEERS, "--slots", "8", names=("alice", "bob", "carol"), env=poisoned_env)
    healthy_tasks = [noop(sleep_s=0.5) for _ in range(40)]
    poison = {"kind": "poison", "urls": ["http://poison.invalid/"]}
    submitted = root.api.submit([*healthy_tasks[:20], poison, *healthy_tasks[20:]])
    poisoned = submitted["tasks"][20]["id"]

    task = until(lambda: _if_finished(root.api.task(poisoned)), "the task to fail")
    assert (task["status"], task["reason"]) == ("failed", Reason.WORKER_LOST)
    assert len(victims) == WORKERS_KILLED_TO_GIVE_UP
    for victim in victims:
        assert not victim.process.alive
        assert victim.address is not None
        assert victim.address in task["detail"]
    assert_finished_once(root.api.history(poisoned), status=Status.FAILED)

    scene.worker(root, *NO_PEERS, name="dave", env=poisoned_env)
    assert root.api.wait_done(submitted["job"])["counts"] == {"completed": 40, "failed": 1}


def test_poison_task_fails_when_workers_restart_and_other_tasks_complete(scene: Scene, tmp_path: Path) -> None:
    poisoned_env = install(tmp_path / "plugins", POISON)
    root = scene.root(*NO_PEERS, "--host-rate", "0")
    victims = scene.workers(root, *NO_PEERS, "--slots", "8", names=("alice", "bob"), env=poisoned_env)
    poison = {"kind": "poison", "urls": ["http://poison.invalid/"]}
    # Slow enough to be running when the poison task kills the worker.
    healthy_tasks = [noop(sleep_s=1.0, more={"max_attempts": attempts}) for attempts in (1, 3) for _ in range(12)]
    submitted = root.api.submit([*healthy_tasks[:6], poison, *healthy_tasks[6:]])
    poisoned = submitted["tasks"][6]["id"]
    deaths = 0

    def done() -> bool:
        """Restart dead workers like a supervisor, and return whether the job has finished."""
        nonlocal deaths
        for victim in victims:
            if not victim.process.alive:
                deaths += 1
                victim.start()
        return bool(root.api.job(submitted["job"])["done"])

    until(done, "the job to finish")

    task = root.api.task(poisoned)
    assert (task["status"], task["reason"]) == ("failed", Reason.WORKER_LOST)
    assert any(str(victim.address) in task["detail"] for victim in victims)
    assert root.api.job(submitted["job"])["counts"] == {"completed": 24, "failed": 1}
    assert deaths == RESTARTS_TO_GIVE_UP
    for view in root.api.tasks_of(submitted["job"]):
        expected = Status.FAILED if view["id"] == poisoned else Status.COMPLETED
        assert_finished_once(root.api.history(view["id"]), status=expected)


def _has_active_task(worker: Worker, job: str) -> bool:
    api, address = worker.root.api, worker.address
    active = api.call("GET", "/v1/tasks", job=job, status="active", limit=100).ok()["items"]
    return any(task["assignee"] == address for task in active)


def _if_finished(task: dict[str, object]) -> dict[str, object] | None:
    return task if task["status"] in {"completed", "failed", "cancelled"} else None
