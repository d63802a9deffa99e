"""Operator actions and assign mode, tested with real processes."""

from __future__ import annotations

from collections import Counter
from typing import Any

import pytest

from harness.patience import TEST_TIMEOUT_S
from harness.preloaded import run
from harness.scene import Root, Scene, Worker, noop, until
from tests.acceptance.plugins import HELD, Hold, install

pytestmark = pytest.mark.slow

#: Noop tasks make no requests, so the host need not exist.
BUSY = "busy.invalid"


def _root(root: Root, *arguments: str) -> str:
    """Run a ``swarm-root`` command and return its standard output."""
    result = run("swarm-root", *arguments, "--data", str(root.data))
    assert result.returncode == 0, f"swarm-root {' '.join(arguments)}: {result.returncode}: {result.stderr}"
    return result.stdout


def _assignee(root: Root, task: str) -> str | None:
    view = root.api.task(task)
    return str(view["assignee"]) if view["status"] == "active" else None


def _submit(root: Root, *tasks: dict[str, Any]) -> tuple[str, list[str]]:
    response = root.api.submit(list(tasks))
    return response["job"], [entry["id"] for entry in response["tasks"]]


def test_operator_can_pause_quarantine_revoke_and_fail(scene: Scene) -> None:
    root = scene.root("--host-rate", "0", "--p2p", "off")
    alice, bob = scene.workers(
        root, "--slots", "8", names=("alice", "bob"), env=install(scene.directory / "plugins", HELD)
    )

    # Pause: no tasks are granted, and `swarm why` shows the author, time and reason.
    _root(root, "pause", "--why", "the network is being repaired")
    job, (task,) = _submit(root, noop())
    explanation = scene.swarm("why", task)
    assert "the swarm was paused by operator at" in explanation
    assert "the network is being repaired" in explanation
    assert "the network is being repaired" in scene.swarm("status")
    assert root.api.task(task)["status"] == "pending"
    _root(root, "resume")
    root.api.wait_done(job)

    # New workers do not get tasks requeued from a quarantine, so give both a track record.
    job, tasks = _submit(root, *(noop(sleep_s=0.5) for _ in range(16)))
    root.api.wait_done(job)
    assert len({root.api.task(entry)["assignee"] for entry in tasks}) == 2
    until(lambda: "since the workers started" in scene.swarm("status"), "the workers to report their statistics")

    # Quarantine: the worker's task is reassigned, and it gets no more tasks for the host.
    hold = Hold(scene.directory)
    job, (task,) = _submit(root, hold.task(BUSY))
    assignee = until(lambda: _assignee(root, task), "the task to be granted")
    second = bob if assignee == alice.address else alice
    _root(root, "quarantine", assignee, BUSY, "--for", "10m", "--why", "it is being blocked")
    until(lambda: _assignee(root, task) == second.address, "the other worker to have it")
    batch_job, tasks = _submit(root, *(noop(host=BUSY) for _ in range(10)))
    root.api.wait_done(batch_job)
    assert {root.api.task(entry)["assignee"] for entry in tasks} == {second.address}
    assert "quarantined" in {event["move"] for event in root.api.history(task)}
    hold.release()
    assert root.api.wait_done(job)["counts"] == {"completed": 1}

    # Revoke during a task: the session closes, the task is requeued and the worker exits with code 5.
    _root(root, "unquarantine", assignee, BUSY)
    hold = Hold(scene.directory)
    job, (task,) = _submit(root, hold.task())
    assignee = until(lambda: _assignee(root, task), "the task to be granted")
    revoked, other = (alice, bob) if assignee == alice.address else (bob, alice)
    assert "sessions closed: 1; tasks requeued: 1" in _root(root, "revoke", assignee, "--why", "sends broken results")
    assert revoked.process.wait(TEST_TIMEOUT_S) == 5
    assert "sends broken results" in revoked.process.tail()
    until(lambda: _assignee(root, task) == other.address, "the other worker to have it")
    revoked.start()  # its key is revoked, and so is its address
    assert revoked.process.wait(TEST_TIMEOUT_S) == 5
    assert "Joined" not in revoked.process.out.read_text().partition("stop ")[2]  # since its first start
    hold.release()
    assert root.api.wait_done(job)["counts"] == {"completed": 1}

    # Fail a task manually, then retry it.
    job, (task,) = _submit(root, Hold(scene.directory).task())
    until(lambda: _assignee(root, task), "the task to be granted")
    assert _root(root, "fail", task, "--why", "it hangs") == f"{task}\tfailed\n"
    view = root.api.task(task)
    assert (view["status"], view["reason"], view["detail"]) == ("failed", "by_hand", "it hangs")
    until(lambda: other.listing() and not other.listing()["active"], "the holder to have dropped it")
    scene.swarm("retry", task)
    until(lambda: _assignee(root, task) == other.address, "the task to be granted again")
    scene.swarm("cancel", task)

    # Readmit: the worker restarts from its directory with the same identity.
    assert "may enrol again" in _root(root, "admit", assignee, "--why", "its disk was replaced")
    revoked.start()
    until(lambda: _has_session(revoked), "the readmitted worker to connect", guard=[revoked.process])
    assert revoked.listing()["address"] == assignee

    actions = [line.split("\t")[1:3] for line in _root(root, "history").splitlines()]
    assert [action for _, action in actions] == [
        "admitted", "retried", "failed", "revoked", "quarantine_lifted", "quarantined", "resumed", "paused"
    ]  # fmt: skip
    assert {author for author, _ in actions} == {"operator"}


def test_assign_mode_balances_load(scene: Scene) -> None:
    root = scene.root("--host-rate", "0", "--p2p", "off", "--mode", "assign")
    names = ("alice", "bob", "carol")
    workers = scene.workers(root, "--slots", "4", names=names)
    until(lambda: all(_has_session(worker) for worker in workers), "all sessions to be open")

    job = root.api.submit([noop(sleep_s=0.2) for _ in range(120)])["job"]
    assert root.api.wait_done(job, guard=[worker.process for worker in workers])["counts"] == {"completed": 120}

    tasks = list(root.api.tasks_of(job))
    assert {task["via"] for task in tasks} == {"assign"}
    shares = Counter(task["assignee"] for task in tasks)
    assert len(shares) == 3
    # The tasks take equal time, so shares should be similar. The margin allows for a slow start.
    assert max(shares.values()) <= 60, shares
    assert min(shares.values()) >= 20, shares
    assert all(task["attempts"] == 1 for task in tasks)


def test_assign_mode_reassigns_task_of_killed_worker(scene: Scene) -> None:
    root = scene.root("--host-rate", "0", "--p2p", "off", "--mode", "assign", "--first-lease", "2")
    alice, bob = scene.workers(root, names=("alice", "bob"))
    until(lambda: _has_session(alice) and _has_session(bob), "both sessions to be open")
    job, (task,) = _submit(root, noop(sleep_s=3))
    assignee = until(lambda: _assignee(root, task), "the task to be assigned")
    first, second = (alice, bob) if assignee == alice.address else (bob, alice)
    first.kill()
    until(lambda: _assignee(root, task) == second.address, "the other worker to have it")
    assert root.api.wait_done(job)["counts"] == {"completed": 1}


def _has_session(worker: Worker) -> bool:
    view = worker.listing()
    return bool(view and view.get("session"))
