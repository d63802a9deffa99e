"""Test that a live backup can be restored elsewhere and that a worker rejoins with a new link."""

from __future__ import annotations

import shlex
from pathlib import Path

import pytest

from harness.patience import TEST_TIMEOUT_S
from harness.preloaded import run
from harness.scene import AWAIT_NOBODY, RootApi, Scene, command, noop, until
from harness.sites import open_site, reply
from harness.terminal import Terminal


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
    assert [api.call("GET", "/v1/jobs").status for api in (mallory, second.api, operator)] == [503, 503, 200]
    refused = mallory.call("GET", "/v1/jobs")
    assert (refused.code, str(data).encode() in refused.raw) == ("access_suspended", False)
    (alert,) = until(
        lambda: [event for event in second.process.events("alert_began") if event["code"] == "access_suspended"],
        "the alert",
    )
    assert alert["hint"].endswith(f"swarm-root recovery confirm --data {data}")
    assert str(data).encode() not in operator.call("GET", "/v1/alerts").raw
    assert operator.job(job)["counts"] == {"pending": 1}
    assert not any(worker.get("is_trusted") for worker in operator.workers())
    review = run("swarm-root", *confirm)
    assert review.returncode == 2  # it has no terminal to ask on
    assert f"Trusted workers:\n  {alice.address}\nMay send code:\n  mallory\n" in review.stdout
    assert "mallory (requester)" in review.stdout
    assert f"Workers' keys:\n  {alice.address}\n" in review.stdout
    assert f"  swarm-root keys revoke --data {data} NAME|ADDRESS\n" in review.stdout

    swarm_root("keys", "revoke", "mallory", "--data", data)
    assert "mallory" not in swarm_root(*confirm, "--yes", "--end-invites")
    assert second.api.wait_done(job)["counts"] == {"completed": 1}
    assert mallory.call("GET", "/v1/jobs").status == 401
    until(lambda: operator.workers()[0].get("is_trusted"), "the worker to be trusted again")
    late = run("swarm-worker", root.join_link, "--p2p", "off", "--data", str(scene.directory / "late"))
    assert "the invite is unknown, expired or used up" in " ".join(late.stderr.split())
    mallory.close()
    operator.close()


@pytest.mark.slow
def test_a_running_crawl_and_a_new_worker_wait_for_the_confirmation(scene: Scene) -> None:
    options = ("--p2p", "off", "--allow-private", "on")
    data = scene.directory / "second-data"
    with open_site({"/": reply(b"<h1>Tea</h1>")}) as site:
        root = scene.root(*options)
        crawl = scene.start("crawl", ["swarm", "crawl", site.url, "--extract", "tea=h1::text"])
        until(lambda: root.api.call("GET", "/v1/jobs").ok()["items"], "the job", guard=[crawl])
        swarm_root("backup", scene.directory / "backup", "--data", root.data)
        root.kill()
        swarm_root("restore", scene.directory / "backup", "--data", data)
        scene.root(*options, name="second", port=root.port, waits=AWAIT_NOBODY)
        argv = ["swarm-worker", root.join_link, *options, "--data", str(scene.directory / "late")]
        worker = scene.start("late", argv)

        until(lambda: "this key is suspended" in " ".join(crawl.tail().split()), "the reason", guard=[crawl])
        until(lambda: worker.events("invite_suspended"), "the worker to wait", guard=[worker])
        swarm_root("recovery", "confirm", "--yes", "--data", data)
        assert crawl.wait(TEST_TIMEOUT_S) == 0


@pytest.mark.slow
def test_commands_refuse_a_directory_that_a_restore_has_replaced(tmp_path: Path) -> None:
    old, new, backup = tmp_path / "old", tmp_path / "new", tmp_path / "backup"
    swarm_root("init", "--data", old)
    swarm_root("keys", "add", "requester", "bob", "--data", old)
    swarm_root("backup", backup, "--data", old)
    swarm_root("restore", backup, "--data", tmp_path / "copy", "--inspect")
    swarm_root("code", "allow", "bob", "--data", old)
    swarm_root("restore", backup, "--data", new)

    for words in (("keys", "revoke", "bob"), ("recovery", "confirm", "--yes")):
        refused = run("swarm-root", *words, "--data", str(old))
        assert (refused.returncode, f"repeat the command with: --data {new}\n" in refused.stderr) == (2, True)
    assert swarm_root("keys", "revoke", "bob", "--data", new) == f"keys revoked for bob in {new}: 1\n"
    assert "resumes by itself" not in swarm_root("recovery", "--data", new)
    with Terminal([*command("swarm-root"), "recovery", "confirm", "--data", str(new)]) as terminal:
        terminal.type("n\n")
        assert terminal.wait() != 0
        assert terminal.lines[-1].endswith("nothing was changed")

    new.rename(tmp_path / "abandoned")
    swarm_root("keys", "revoke", "bob", "--data", old)
