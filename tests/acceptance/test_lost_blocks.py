"""Results that the root's disk has lost come back from the workers that made them, and stay."""

from __future__ import annotations

import shutil
from subprocess import CompletedProcess

from tests.acceptance.harness import Root, Scene, Worker, until
from tests.preloaded import run

PAGES = 30


def test_results_whose_blocks_were_deleted_come_from_the_workers_and_stay(scene: Scene) -> None:
    root, workers, job = crawled(scene)
    before = sorted(scene.swarm("results", job).splitlines())
    assert len(before) == PAGES

    lose_blocks(root)

    def recovered() -> str | None:
        """What ``swarm results`` says, once the workers' peers are there again."""
        done = read(scene, job)
        return done.stderr if sorted(done.stdout.splitlines()) == before else None

    assert "the root has it again" in until(recovered, "the results to come from the workers")
    assert root.process.events("blocks_recovered")

    for worker in workers:
        worker.process.stop()
    root.process.stop()
    root.start()
    assert sorted(scene.swarm("results", job).splitlines()) == before


def test_what_no_worker_has_any_more_is_named(scene: Scene) -> None:
    root, workers, job = crawled(scene)
    for worker in workers:
        worker.process.stop()
    lose_blocks(root)

    done = read(scene, job)

    assert done.returncode
    assert done.stderr.count("isn't here (any more), and no worker that is there has it") == PAGES
    assert "/item/7)" in done.stderr


def crawled(scene: Scene) -> tuple[Root, list[Worker], str]:
    """A root, its workers, and a job of theirs that has ended."""
    site = scene.site("--pages", str(PAGES))
    root = scene.root("--host-rate", "0", "--allow-private", "on")
    workers = scene.workers(root, "--allow-private", "on", "--slots", "2", names=("alice", "bob"))
    for worker in workers:
        until(lambda worker=worker: worker.process.events("peer_opened"), "the worker's peer to open")
    urls = scene.directory / "urls.txt"
    urls.write_text("".join(f"{site}/item/{number}\n" for number in range(1, PAGES + 1)))
    job = scene.swarm("submit", str(urls), "--extract", "title=h1::text").strip()
    root.api.wait_done(job)
    return root, workers, job


def lose_blocks(root: Root) -> None:
    root.process.stop()
    shutil.rmtree(root.data / "blocks")
    root.start()


def read(scene: Scene, job: str) -> CompletedProcess[str]:
    return run("swarm", "results", job, env={"SWARM_PROFILE": str(scene.directory / "profile.json")})
