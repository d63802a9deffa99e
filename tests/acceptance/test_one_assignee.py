"""A test that only a task's assignee can change it."""

from __future__ import annotations

import pytest

from harness.exactly_once import assert_finished_once
from harness.scene import Scene, until
from tests.acceptance.by_hand import ScriptedWorker
from tests.acceptance.plugins import HELD, Hold, install


@pytest.mark.slow
def test_other_workers_claim_and_completion_fail_with_invalid_assignee(scene: Scene) -> None:
    root = scene.root("--host-rate", "0")
    alice = scene.worker(root, name="alice", env=install(scene.directory / "plugins", HELD))
    bob = ScriptedWorker(root.join_link)
    scene.closing.callback(bob.api.close)
    api = root.api
    hold = Hold(scene.directory)
    task = api.submit([hold.task()])["tasks"][0]["id"]
    active = until(lambda: _if_status(api.task(task), "active"), "alice to hold the task")
    assert active["assignee"] == alice.address

    for response in (bob.claim(task), bob.complete(task, active["fence"])):
        assert (response.status, response.code) == (400, "invalid_assignee")
    assert api.task(task)["fence"] == active["fence"]

    hold.release()
    completed = until(lambda: _if_status(api.task(task), "completed"), "alice to complete it")
    for response in (bob.claim(task), bob.complete(task, active["fence"])):
        assert (response.status, response.code) == (400, "invalid_assignee")
    after = api.task(task)
    assert (after["result"], after["assignee"]) == (completed["result"], alice.address)
    assert_finished_once(api.history(task))


def _if_status(task: dict[str, object], status: str) -> dict[str, object] | None:
    return task if task["status"] == status else None
