"""Test that a live backup can be restored elsewhere and that a worker rejoins with a new link."""

from __future__ import annotations

import shlex
from pathlib import Path

import pytest

from harness.preloaded import run
from harness.scene import AWAIT_NOBODY, RootApi, Scene, noop, until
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
        swarm_root("recovery", "confirm", "--yes", "--data", scene.directory / "second-data")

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


@pytest.mark.slow
def test_a_restore_revives_nothing_until_the_operator_confirms(scene: Scene) -> None:
    root = scene.root("--p2p", "off")
    data = scene.directory / "second-data"
    key = swarm_root("keys", "add", "requester", "mallory", "--data", root.data).strip()
    swarm_root("code", "allow", "mallory", "--data", root.data)
    alice = scene.worker(
        root, "--p2p", "off", name="alice", link=swarm_root("invite", "--trusted", "--data", root.data).strip()
    )
    alice.kill()
    job = root.api.submit([noop()])["job"]
    swarm_root("backup", scene.directory / "backup", "--data", root.data)
    swarm_root("keys", "revoke", "mallory", "--data", root.data)
    root.kill()

    _, *confirm = shlex.split(swarm_root("restore", scene.directory / "backup", "--data", data).splitlines()[-1])
    second = scene.root("--p2p", "off", name="second", port=root.port, waits=AWAIT_NOBODY)
    alice.start()
    until(lambda: second.process.events("grace_period_ended"), "the worker to return", guard=[second.process])

    mallory = RootApi(second.url, key)
    operator = RootApi(second.url, swarm_root("keys", "add", "operator", "olga", "--data", data).strip())
    assert [api.call("GET", "/v1/jobs").status for api in (mallory, second.api, operator)] == [403, 403, 200]
    assert operator.job(job)["counts"] == {"pending": 1}
    assert not any(worker.get("is_trusted") for worker in operator.workers())
    review = run("swarm-root", *confirm)
    assert review.returncode == 2  # it has no terminal to ask on
    assert f"Trusted workers:\n  {alice.address}\nMay send code:\n  mallory\n" in review.stdout
    assert "mallory (requester)" in review.stdout

    swarm_root("keys", "revoke", "mallory", "--data", data)
    assert "mallory" not in swarm_root(*confirm, "--yes", "--end-invites")
    assert second.api.wait_done(job)["counts"] == {"completed": 1}
    assert mallory.call("GET", "/v1/jobs").status == 401
    until(lambda: operator.workers()[0].get("is_trusted"), "the worker to be trusted again")
    late = run("swarm-worker", root.join_link, "--p2p", "off", "--data", str(scene.directory / "late"))
    assert "the invite is unknown, expired or used up" in " ".join(late.stderr.split())
    mallory.close()
    operator.close()
