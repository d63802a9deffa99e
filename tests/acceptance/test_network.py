"""A swarm on a network that loses and delays packets, and falls in two. ``scripts/network`` does it at length."""

from __future__ import annotations

from collections.abc import Callable

from tests.acceptance.exactly_once import assert_finished_once
from tests.acceptance.harness import Scene, Worker, noop, until
from tests.acceptance.network import Network

TASKS = 40


def test_each_task_completes_once_whoever_is_cut_off_or_killed(scene: Scene) -> None:
    with Network(seed=1) as network:
        network.loss, network.delay_s = 0.05, 0.05
        door, *places = [network.host(name) for name in ("root", "alice", "bob")]
        root = scene.root("--host-rate", "0", netns=door, host=door.address)
        alice, bob = (
            scene.worker(root, name=name, netns=place) for name, place in zip(("alice", "bob"), places, strict=True)
        )

        def submit() -> str:
            job: str = root.api.submit([noop(sleep_s=0.8) for _ in range(TASKS)])["job"]
            return job

        def both_work_at(job: str) -> bool:
            return {alice.address, bob.address} <= {task.get("assignee") for task in root.api.tasks_of(job)}

        until(lambda: all(worker.process.events("session_opened") for worker in (alice, bob)), "both to have sessions")
        jobs = [submit()]
        until(lambda: both_work_at(jobs[0]), "both to have tasks")
        noticed = [_once_more(worker, "session_lost") for worker in (alice, bob)]
        are_back = [_once_more(worker, "session_opened") for worker in (alice, bob)]
        with network.partition([door]):
            jobs.append(submit())
            until(lambda: all(one() for one in noticed), "both to notice that the root is away")
        until(lambda: all(one() for one in are_back), "both to be back")

        jobs.append(submit())
        until(lambda: both_work_at(jobs[2]), "both to have tasks again")
        bob.kill()
        is_back = _once_more(bob, "session_opened")
        with network.partition([alice.netns]):
            bob.start()
            until(is_back, "bob to be back while alice is cut off")

        for job in jobs:
            assert root.api.wait_done(job)["counts"] == {"completed": TASKS}
            for task in root.api.tasks_of(job):
                assert_finished_once(root.api.history(task["id"]))


def _once_more(worker: Worker, event: str) -> Callable[[], bool]:
    """Whether a worker has logged an event since this was called."""
    before = len(worker.process.events(event))
    return lambda: len(worker.process.events(event)) > before
