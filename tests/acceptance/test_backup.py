"""Test that a live backup can be restored elsewhere and that a worker rejoins with a new link."""

from __future__ import annotations

from pathlib import Path

import pytest

from harness.preloaded import run
from harness.scene import Scene
from harness.sites import open_site, reply


def swarm_root(*arguments: str | Path) -> str:
    result = run("swarm-root", *map(str, arguments))
    assert result.returncode == 0, f"{arguments}: {result.returncode}: {result.stderr}"
    return result.stdout


@pytest.mark.slow
def test_a_restored_swarm_has_its_results_and_its_workers(scene: Scene) -> None:
    with open_site({f"/{n}": reply(f"<h1>Tea {n}</h1>".encode()) for n in range(4)}) as site:
        root = scene.root("--p2p", "off", "--allow-private", "on", "--host-rate", "0")
        alice = scene.worker(root, "--p2p", "off", "--allow-private", "on", name="alice")

        def page(n: int) -> dict[str, object]:
            return {"kind": "scrape", "urls": [f"{site.url}/{n}"], "spec": {"extract": {"tea": "h1::text"}}}

        job = root.api.submit([page(0), page(1)])["job"]
        root.api.wait_done(job)
        swarm_root("backup", scene.directory / "backup", "--data", root.data)
        later_job = root.api.submit([page(2)])["job"]  # not in the backup
        root.api.wait_done(later_job)
        root.kill()
        swarm_root("restore", scene.directory / "backup", "--data", scene.directory / "second-data")

        second = scene.root("--p2p", "off", "--allow-private", "on", "--host-rate", "0", name="second")
        assert second.join_link.rpartition(".")[2] == root.join_link.rpartition(".")[2]  # the swarm's key
        for result in second.api.call("GET", f"/v1/jobs/{job}/results").ok()["items"]:
            assert second.api.call("GET", f"/v1/content/{result['result']}").status == 200
        assert second.api.call("GET", f"/v1/jobs/{later_job}").status == 404

        address = alice.address
        alice.kill()
        alice.root, alice.link = second, swarm_root("invite", "--data", second.data).strip()
        alice.start()
        alice.wait_listed()
        assert alice.address == address
        assert second.api.wait_done(second.api.submit([page(3)])["job"])["counts"] == {"completed": 1}
        assert second.api.count_credit() == 3  # the later job's task was lost with the job
