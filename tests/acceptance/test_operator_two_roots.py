"""Operator actions in a cluster of two roots."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.patience import TEST_TIMEOUT_S
from harness.scene import Scene, noop
from harness.services.kubo import Kubo, running_kubo
from harness.services.postgres import Postgres
from harness.two_roots import second_root
from tests.acceptance.test_operator import _root, _submit


@pytest.fixture
def kubo(tmp_path: Path, needs_kubo: None) -> Iterator[Kubo]:
    with running_kubo(tmp_path / "kubo") as daemon:
        yield daemon


def test_operator_actions_apply_to_both_roots(scene: Scene, postgres: Postgres, kubo: Kubo) -> None:
    options = ("--ledger", postgres.new_database(), "--ipfs", kubo.multiaddr, "--host-rate", "0", "--p2p", "off")
    one = scene.root(*options, "--mode", "assign", name="one")
    two = second_root(scene, one, *options, "--mode", "assign")
    alice = scene.worker(one, "--slots", "2", name="alice")  # so that neither worker can take the whole job
    bob = scene.worker(two, "--slots", "2", name="bob")

    # Each root assigns tasks to its own workers, wherever the tasks were submitted.
    job, tasks = _submit(one, *(noop(sleep_s=0.2) for _ in range(40)))
    assert two.api.wait_done(job)["counts"] == {"completed": 40}
    views = [one.api.task(task) for task in tasks]
    assert {task["via"] for task in views} == {"assign"}
    assert {task["assignee"] for task in views} == {alice.address, bob.address}

    _root(one, "pause", "--why", "both are to stop")
    job, (task,) = _submit(two, noop())
    assert "both are to stop" in two.api.call("GET", f"/v1/tasks/{task}/why").ok()["message"]
    assert two.api.call("GET", "/v1/status").ok()["paused"][0]["who"].startswith("operator")
    assert two.api.task(task)["status"] == "pending"
    _root(one, "resume")
    one.api.wait_done(job)

    # Bob is connected to the second root and is revoked through the first.
    _root(one, "revoke", str(bob.address), "--why", "sends broken results")
    assert bob.process.wait(TEST_TIMEOUT_S) == 5
    assert "sends broken results" in bob.process.tail()
    job, (task,) = _submit(two, noop())
    assert one.api.wait_done(job)["counts"] == {"completed": 1}
    assert one.api.task(task)["assignee"] == alice.address
