"""A swarm under packet loss, latency and partitions. ``scripts/checks/network`` is a longer version."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from harness.exactly_once import assert_finished_once
from harness.network.faults import Network
from harness.scene import Scene, Worker, noop, until

TASKS = 40


@pytest.mark.netns
def test_tasks_complete_once_despite_partitions_and_kills(scene: Scene) -> None:
    with Network(seed=1) as network:
        network.loss, network.delay_s = 0.05, 0.05
        root_host, *hosts = [network.host(name) for name in ("root", "alice", "bob")]
        root = scene.root("--host-rate", "0", netns=root_host, host=root_host.address)
        alice, bob = (
            scene.worker(root, "--slots", "8", name=name, netns=host)
            for name, host in zip(("alice", "bob"), hosts, strict=True)
        )

        def submit() -> str:
            job: str = root.api.submit([noop(sleep_s=0.8) for _ in range(TASKS)])["job"]
            return job

        def both_have_tasks(job: str) -> bool:
            return {alice.address, bob.address} <= {task.get("assignee") for task in root.api.tasks_of(job)}

        until(lambda: all(worker.process.events("session_opened") for worker in (alice, bob)), "both to have sessions")
        jobs = [submit()]
        until(lambda: both_have_tasks(jobs[0]), "both to have tasks")
        disconnected = [_watch_for(worker, "session_lost") for worker in (alice, bob)]
        reconnected = [_watch_for(worker, "session_opened") for worker in (alice, bob)]
        with network.partition([root_host]):
            jobs.append(submit())
            until(lambda: all(check() for check in disconnected), "both workers to lose their sessions")
        until(lambda: all(check() for check in reconnected), "both to be back")

        jobs.append(submit())
        until(lambda: both_have_tasks(jobs[2]), "both to have tasks again")
        bob.kill()
        is_back = _watch_for(bob, "session_opened")
        with network.partition([alice.netns]):
            bob.start()
            until(is_back, "bob to be back while alice is cut off")

        for job in jobs:
            assert root.api.wait_done(job)["counts"] == {"completed": TASKS}
            for task in root.api.tasks_of(job):
                assert_finished_once(root.api.history(task["id"]))


def _watch_for(worker: Worker, event: str) -> Callable[[], bool]:
    """Return a function that checks whether the worker has logged the event since this call."""
    before = len(worker.process.events(event))
    return lambda: len(worker.process.events(event)) > before
