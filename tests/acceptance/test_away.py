"""The root is away for longer than leases last. Its workers keep what they have, and hand it in when it is back."""

from __future__ import annotations

import signal
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.acceptance.harness import Scene, Worker, until
from tests.patience import TEST_TIMEOUT_S
from tests.preloaded import run
from tests.sites import ReceivedRequest, open_site, reply

LEASE_S = 4
PAGES = 12


def test_pages_in_hand_while_the_root_is_away_are_asked_for_once(scene: Scene) -> None:
    away = threading.Event()

    def page(_: ReceivedRequest) -> Iterator[bytes]:
        """A slow one: it comes when the root has gone."""
        assert away.wait(TEST_TIMEOUT_S)
        yield reply(b"<h1>Tea</h1>")

    with open_site({f"/{n}": page for n in range(PAGES)}) as site:

        def asked() -> list[str]:
            return [path for path in site.paths if path != "/robots.txt"]

        root = scene.root("--allow-private", "on", "--host-rate", "0", "--first-lease", str(LEASE_S))
        alice, bob = scene.workers(root, "--allow-private", "on", "--slots", "4", names=("alice", "bob"))
        tasks = [
            {"kind": "scrape", "urls": [f"{site.url}/{n}"], "spec": {"extract": {"tea": "h1::text"}}}
            for n in range(PAGES)
        ]
        job = root.api.submit(tasks)["job"]
        until(lambda: len(asked()) == 8, "both workers to ask for what they can")
        root.kill()
        away.set()
        time.sleep(2 * LEASE_S)  # what the test is about
        bob.kill()
        bob.start()
        until(lambda: bob.process.events("journal_recovered"), "bob to have its results again")
        assert len(asked()) == 8
        root.start()

        assert root.api.wait_done(job)["counts"] == {"completed": PAGES}
        assert sorted(asked()) == sorted(f"/{n}" for n in range(PAGES))
        assert all(task["attempts"] == 1 for task in root.api.tasks_of(job))
        assert alice.process.alive


def swarm_root(*arguments: str | Path) -> str:
    done = run("swarm-root", *map(str, arguments))
    assert done.returncode == 0, f"{arguments}: {done.returncode}: {done.stderr}"
    return done.stdout


@pytest.mark.parametrize("taken", [False, True])
def test_workers_find_a_root_that_was_restored_elsewhere_and_an_old_copy_of_it_ends(scene: Scene, taken: bool) -> None:
    """Results that the first root ``taken`` after its backup aren't in the ledger of the second one."""
    away = threading.Event()

    def page(_: ReceivedRequest) -> Iterator[bytes]:
        assert away.wait(TEST_TIMEOUT_S)
        yield reply(b"<h1>Tea</h1>")

    with open_site({f"/{n}": page for n in range(PAGES)}) as site:
        options = ("--allow-private", "on", "--host-rate", "0")
        root = scene.root(*options)
        workers = scene.workers(root, "--allow-private", "on", "--slots", "4", names=("alice", "bob"))
        tasks = [
            {"kind": "scrape", "urls": [f"{site.url}/{n}"], "spec": {"extract": {"tea": "h1::text"}}}
            for n in range(PAGES)
        ]
        job = root.api.submit(tasks)["job"]
        until(lambda: len(site.paths) == 9, "both workers to ask for what they can, and the root for robots.txt")
        swarm_root("backup", scene.directory / "backup", "--data", root.data)
        if taken:
            away.set()
            root.api.wait_done(job)
        root.kill()
        away.set()
        swarm_root("restore", scene.directory / "backup", "--data", scene.directory / "second-data")

        second = scene.root(*options, name="second")
        assert second.api.wait_done(job)["counts"] == {"completed": PAGES}
        asked = [path for path in site.paths if path != "/robots.txt"]
        assert sorted(asked) == sorted(f"/{n}" for n in range(PAGES))

        def said(event: str) -> int:
            return sum(len(worker.process.events(event)) for worker in workers)

        until(lambda: said("task_completed") == PAGES, "each task to be counted")
        until(lambda: said("result_taken_again") == (PAGES if taken else 0), "what was taken to be taken again")
        assert said("task_completed") == PAGES

        bind = f"127.0.0.1:{root.port}"
        old = scene.start("old", ["swarm-root", "run", "--data", str(root.data), "--bind", bind, "--mdns", "off"])
        assert old.wait(TEST_TIMEOUT_S) == 2
        assert second.api.url in old.log.read_text()
        assert len(second.api.workers()) == 2


@pytest.mark.parametrize("joined", [True, False])
def test_a_worker_that_was_off_when_the_root_moved_joins_by_its_old_link(scene: Scene, joined: bool) -> None:
    """Nothing answers where the link leads. It has ``joined`` this swarm before, or only met a peer of it."""
    root = scene.root()
    alice, bob = scene.workers(root, names=("alice", "bob"))
    until(lambda: (bob.listing() or {}).get("stats", {}).get("peers") == 2, "bob to have met alice")
    bob.process.signal(signal.SIGTERM)
    assert bob.process.wait(TEST_TIMEOUT_S) == 0
    if not joined:
        for name in ("membership.json", "settings.json"):
            (bob.data / name).unlink()
    swarm_root("backup", scene.directory / "backup", "--data", root.data)
    root.kill()
    swarm_root("restore", scene.directory / "backup", "--data", scene.directory / "second-data")
    second = scene.root(name="second")

    def works(worker: Worker) -> bool:
        return any(one["address"] == worker.address and one["status"] == "ready" for one in second.api.workers())

    until(lambda: works(alice), "alice to find the root")
    bob.start()
    until(lambda: works(bob), "bob to find the root")
    assert bob.link == root.join_link


def test_a_worker_that_was_killed_hands_in_what_its_root_took_after_the_backup(scene: Scene) -> None:
    with open_site({f"/{n}": reply(b"<h1>Tea</h1>") for n in range(PAGES)}) as site:
        options = ("--allow-private", "on", "--host-rate", "0", "--p2p", "off")
        root = scene.root(*options)
        alice = scene.worker(root, "--allow-private", "on", "--p2p", "off", name="alice")
        swarm_root("pause", "--why", "a backup", "--data", root.data)
        job = root.api.submit(
            [
                {"kind": "scrape", "urls": [f"{site.url}/{n}"], "spec": {"extract": {"tea": "h1::text"}}}
                for n in range(PAGES)
            ]
        )["job"]
        swarm_root("backup", scene.directory / "backup", "--data", root.data)
        swarm_root("resume", "--data", root.data)
        root.api.wait_done(job)
        alice.kill()
        root.kill()
        swarm_root("restore", scene.directory / "backup", "--data", scene.directory / "second-data")
        second = scene.root(*options, name="second", port=root.port)
        alice.start()
        until(lambda: alice.process.events("root_restored"), "alice to see that her root is another one")
        swarm_root("resume", "--data", second.data)

        assert second.api.wait_done(job)["counts"] == {"completed": PAGES}
        assert sorted(path for path in site.paths if path != "/robots.txt") == sorted(f"/{n}" for n in range(PAGES))


def test_pages_that_two_workers_compared_are_not_fetched_again_once_the_root_was_restored(scene: Scene) -> None:
    with open_site({f"/{n}": reply(b"<h1>Tea</h1>") for n in range(PAGES)}) as site:
        options = ("--allow-private", "on", "--host-rate", "0", "--p2p", "off")
        root = scene.root(*options)
        workers = scene.workers(root, "--allow-private", "on", "--p2p", "off", names=("alice", "bob"))
        swarm_root("pause", "--why", "a backup", "--data", root.data)
        job = root.api.submit(
            [
                {"kind": "scrape", "urls": [f"{site.url}/{n}"], "spec": {"extract": {"tea": "h1::text"}}}
                for n in range(PAGES)
            ],
            acceptance="spot-check",
        )["job"]
        swarm_root("backup", scene.directory / "backup", "--data", root.data)
        swarm_root("resume", "--data", root.data)
        root.api.wait_done(job)
        root.kill()
        swarm_root("restore", scene.directory / "backup", "--data", scene.directory / "second-data")
        second = scene.root(*options, name="second", port=root.port)
        for worker in workers:
            until(lambda: len(worker.process.events("result_kept")) == PAGES, "both to have said what they have")  # noqa: B023 -- called at once
        swarm_root("resume", "--data", second.data)

        assert second.api.wait_done(job)["counts"] == {"completed": PAGES}
        assert sorted(path for path in site.paths if path != "/robots.txt") == sorted(
            2 * [f"/{n}" for n in range(PAGES)]
        )
