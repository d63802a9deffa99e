"""Recovery of lost blocks from the workers that produced them."""

from __future__ import annotations

import shutil
from subprocess import CompletedProcess

import pytest

from harness.preloaded import run
from harness.scene import Root, Scene, Worker, until

pytestmark = pytest.mark.slow

PAGES = 30


def test_deleted_blocks_are_recovered_from_workers_and_stored(scene: Scene) -> None:
    root, workers, job = run_job(scene)
    before = sorted(scene.swarm("results", job).splitlines())
    assert len(before) == PAGES

    lose_blocks(root)

    def recovered() -> str | None:
        """Return the standard error of ``swarm results`` once it prints every row."""
        result = read(scene, job)
        return result.stderr if sorted(result.stdout.splitlines()) == before else None

    assert "recovered them from workers" in until(recovered, "the results to come from the workers")
    assert root.process.events("blocks_recovered")

    for worker in workers:
        worker.process.stop()
    root.process.stop()
    root.start()
    assert sorted(scene.swarm("results", job).splitlines()) == before


def test_unrecoverable_results_are_reported(scene: Scene) -> None:
    root, workers, job = run_job(scene)
    for worker in workers:
        worker.process.stop()
    lose_blocks(root)

    result = read(scene, job)

    assert result.returncode
    assert result.stderr.count("was not found on the root or on any connected worker; omitted") == PAGES
    assert f"Incomplete:\n  {PAGES} results could not be read" in result.stderr
    assert "/item/7)" in result.stderr

    output = scene.directory / "kept.csv"
    output.write_text("title\nTea\n")
    assert "results could not be read" in read(scene, job, "-o", str(output)).stderr.partition("error:")[2]
    assert output.read_text() == "title\nTea\n"


def run_job(scene: Scene) -> tuple[Root, list[Worker], str]:
    """Run a job to completion and return the root, the workers and the job ID."""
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


def read(scene: Scene, job: str, *options: str) -> CompletedProcess[str]:
    return run("swarm", "results", job, *options, env={"SWARM_PROFILE": str(scene.directory / "profile.json")})
