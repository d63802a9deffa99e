"""Tests that workers keep their results through a long root outage and report them afterwards."""

from __future__ import annotations

import signal
import sqlite3
import threading
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from harness.patience import TEST_TIMEOUT_S
from harness.preloaded import run
from harness.scene import AWAIT_WORKERS, Scene, Worker, until
from harness.sites import ReceivedRequest, open_site, reply

pytestmark = pytest.mark.slow

LEASE_S = 4
PAGES = 12
#: A worker that is slow to report is asked to check the other's page, once for each start of the root.
MAX_CHECKS = 2


def test_pages_in_progress_during_outage_are_fetched_once(scene: Scene) -> None:
    release_pages = threading.Event()

    def page(_: ReceivedRequest) -> Iterator[bytes]:
        """Respond only after the root has been killed."""
        assert release_pages.wait(TEST_TIMEOUT_S)
        yield reply(b"<h1>Tea</h1>")

    with open_site({f"/{n}": page for n in range(PAGES)}) as site:

        def fetched() -> list[str]:
            return [path for path in site.paths if path != "/robots.txt"]

        options = ("--allow-private", "on", "--p2p", "off")
        root = scene.root(*options, "--host-rate", "0", "--first-lease", str(LEASE_S))
        alice, bob = scene.workers(root, *options, "--slots", "4", names=("alice", "bob"))
        tasks = [
            {"kind": "scrape", "urls": [f"{site.url}/{n}"], "spec": {"extract": {"tea": "h1::text"}}}
            for n in range(PAGES)
        ]
        job = root.api.submit(tasks)["job"]
        until(lambda: len(fetched()) == 8, "both workers to fill their slots")
        root.kill()
        release_pages.set()
        time.sleep(2 * LEASE_S)  # the outage must outlast the leases
        bob.kill()
        bob.start()
        until(lambda: bob.process.events("journal_recovered"), "bob to recover its results")
        assert len(fetched()) == 8
        root.start()

        assert root.api.wait_done(job)["counts"] == {"completed": PAGES}
        assert set(fetched()) == {f"/{n}" for n in range(PAGES)}
        assert len(fetched()) <= PAGES + MAX_CHECKS
        assert all(task["attempts"] == 1 for task in root.api.tasks_of(job))
        assert alice.process.alive


def swarm_root(*arguments: str | Path) -> str:
    result = run("swarm-root", *map(str, arguments))
    assert result.returncode == 0, f"{arguments}: {result.returncode}: {result.stderr}"
    return result.stdout


@pytest.mark.parametrize("accepted", [False, True])
def test_workers_find_restored_root_and_old_root_exits(scene: Scene, accepted: bool) -> None:
    """If ``accepted``, the first root accepts results after its backup, so the restored ledger lacks them."""
    release_pages = threading.Event()

    def page(_: ReceivedRequest) -> Iterator[bytes]:
        assert release_pages.wait(TEST_TIMEOUT_S)
        yield reply(b"<h1>Tea</h1>")

    with open_site({f"/{n}": page for n in range(PAGES)}) as site:
        options = ("--allow-private", "on", "--host-rate", "0")
        root = scene.root(*options)
        workers = scene.workers(root, "--allow-private", "on", "--slots", "4", names=("alice", "bob"))

        def count_events(event: str) -> int:
            return sum(len(worker.process.events(event)) for worker in workers)

        tasks = [
            {"kind": "scrape", "urls": [f"{site.url}/{n}"], "spec": {"extract": {"tea": "h1::text"}}}
            for n in range(PAGES)
        ]
        job = root.api.submit(tasks)["job"]
        until(lambda: len(site.paths) == 9, "both workers to fill their slots and the root to fetch robots.txt")
        swarm_root("backup", scene.directory / "backup", "--data", root.data)
        if accepted:
            release_pages.set()
            # The job is done before the workers have the root's answers.
            until(lambda: count_events("task_completed") == PAGES, "the workers to see their results accepted")
        root.kill()
        release_pages.set()
        swarm_root("restore", scene.directory / "backup", "--data", scene.directory / "second-data")
        swarm_root("recovery", "confirm", "--yes", "--data", scene.directory / "second-data")

        second = scene.root(*options, name="second", waits=AWAIT_WORKERS)
        assert second.api.wait_done(job)["counts"] == {"completed": PAGES}
        fetched = [path for path in site.paths if path != "/robots.txt"]
        assert set(fetched) == {f"/{n}" for n in range(PAGES)}
        assert len(fetched) <= PAGES + MAX_CHECKS

        until(lambda: count_events("task_completed") == PAGES, "each task to be counted")
        until(
            lambda: count_events("result_taken_again") == (PAGES if accepted else 0), "the results to be accepted again"
        )
        assert count_events("task_completed") == PAGES

        bind = f"127.0.0.1:{root.port}"
        old = scene.start("old", ["swarm-root", "run", "--data", str(root.data), "--bind", bind, "--mdns", "off"])
        assert old.wait(TEST_TIMEOUT_S) == 2
        assert second.api.url in old.log.read_text()
        assert len(second.api.workers()) == 2


@pytest.mark.parametrize("joined", [True, False])
def test_offline_worker_finds_moved_root_with_old_link(scene: Scene, joined: bool) -> None:
    """The link's URL is dead. The worker has either ``joined`` before or only knows one of the swarm's peers."""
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
    swarm_root("recovery", "confirm", "--yes", "--data", scene.directory / "second-data")
    second = scene.root(name="second")

    def is_ready(worker: Worker) -> bool:
        return any(entry["address"] == worker.address and entry["status"] == "ready" for entry in second.api.workers())

    until(lambda: is_ready(alice), "alice to find the root")
    bob.start()
    until(lambda: is_ready(bob), "bob to find the root")
    assert bob.link == root.join_link


def test_killed_worker_resubmits_results_accepted_after_backup(scene: Scene) -> None:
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
        with closing(sqlite3.connect(f"file:{alice.data / 'journal.db'}?mode=ro", uri=True)) as journal:
            count_accepted = "SELECT count(*) FROM taken"  # written after the task_completed log entry
            until(lambda: journal.execute(count_accepted).fetchall() == [(PAGES,)], "alice to record the acceptances")
        alice.kill()
        root.kill()
        swarm_root("restore", scene.directory / "backup", "--data", scene.directory / "second-data")
        swarm_root("recovery", "confirm", "--yes", "--data", scene.directory / "second-data")
        second = scene.root(*options, name="second", port=root.port, waits=AWAIT_WORKERS)
        alice.start()
        until(lambda: alice.process.events("root_restored"), "alice to detect the restore")
        swarm_root("resume", "--data", second.data)

        assert second.api.wait_done(job)["counts"] == {"completed": PAGES}
        assert second.api.count_credit() == PAGES
        assert sorted(path for path in site.paths if path != "/robots.txt") == sorted(f"/{n}" for n in range(PAGES))


def test_cross_checked_pages_are_not_refetched_after_restore(scene: Scene) -> None:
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
        swarm_root("recovery", "confirm", "--yes", "--data", scene.directory / "second-data")
        second = scene.root(*options, name="second", port=root.port, waits=AWAIT_WORKERS)
        for worker in workers:
            until(lambda: len(worker.process.events("result_kept")) == PAGES, "both workers to report their results")  # noqa: B023 -- called at once
        swarm_root("resume", "--data", second.data)

        assert second.api.wait_done(job)["counts"] == {"completed": PAGES}
        assert sorted(path for path in site.paths if path != "/robots.txt") == sorted(
            2 * [f"/{n}" for n in range(PAGES)]
        )
