"""Recorder of workers' credit, and of a worker that holds a voucher and two undelivered outcomes.

``scripts/dev/old_data --workers`` calls ``record``. The result has the data directories of the root and of the worker
``alice``, and the credit that the root reported. Both processes were killed.
"""

from __future__ import annotations

import json
import shutil
import sqlite3
import tempfile
import threading
from contextlib import closing
from pathlib import Path
from typing import Any, Final

from harness.patience import TEST_TIMEOUT_S
from harness.payments import REWARD, paying_on
from harness.scene import Root, Scene, Worker, noop, until
from harness.services.hardhat import running_hardhat
from tests.upgrade.recorded_site import PageHandler, RecordedSite
from tests.upgrade.store_crawls import FUTURE_CLOCK, WORKER_OPTIONS, delete_machine_files, replace_holder
from tests.upgrade.store_queue import operate

#: Fixed, because the stored URLs contain it. No other test listens on this loopback address.
HOST: Final = "127.0.0.98"
SITE_PORT: Final = 18098
ROOT_PORT: Final = 18099
CHAIN_PORT: Final = 18100
SITE: Final = f"http://{HOST}:{SITE_PORT}"
CREDIT: Final = "credit.json"
ALICE_OPTIONS: Final = (*WORKER_OPTIONS, "--name", "alice", "--credit", "Ada's lab")
HIDDEN_NAME: Final = "Buy Pills"
PAID_TASKS: Final = 2


class Shop(RecordedSite):
    """A site with one page, ``/assam``. It responds to requests for pages only once ``is_open`` is set."""

    def __init__(self) -> None:
        self.is_open = threading.Event()
        self.requested: list[str] = []
        super().__init__((HOST, SITE_PORT), _Handler)


class _Handler(PageHandler):
    server: Shop

    def do_GET(self) -> None:
        if self.path != "/robots.txt":
            self.server.requested.append(self.path)
            self.server.is_open.wait()
        self.respond(200 if self.path == "/assam" else 404, "<h1>Assam</h1>")


def read_credit(root: Root) -> dict[str, Any]:
    """Return the credit of each worker by its name."""
    return {worker["name"]: worker["credit"] for worker in root.api.workers()}


def _count_outcomes(worker: Worker) -> int:
    with closing(sqlite3.connect(f"file:{worker.data}/journal.db?mode=ro", uri=True)) as journal:
        return journal.execute("SELECT count(*) FROM outcomes").fetchone()[0]


def _earn_credit(root: Root, env: dict[str, str], *ledger_options: str) -> Worker:
    """Let bob complete one task and alice the paid ones. Return alice, who is still running."""
    bob = root.scene.worker(root, *WORKER_OPTIONS, "--name", "bob", "--credit", HIDDEN_NAME, name="bob", env=env)
    root.api.wait_done(root.api.submit([noop()])["job"])
    bob.process.stop()
    operate(root, "credit", "hide", HIDDEN_NAME, *ledger_options)
    alice = root.scene.worker(root, *ALICE_OPTIONS, name="alice", env=env)
    paid = [noop(sleep_s=1, more={"reward_wei": str(REWARD)}) for _ in range(PAID_TASKS)]
    root.api.wait_done(root.api.submit(paid, name="paid", settle="channel")["job"])

    def has_voucher() -> bool:
        process = root.scene.start("redeem", ["swarm-worker", "redeem", "--show", "--data", str(alice.data)], env=env)
        process.wait(TEST_TIMEOUT_S)
        return str(PAID_TASKS * REWARD) in process.out.read_text()

    until(has_voucher, "the voucher")
    return alice


def record(code: Path, home: Path, *ledger_options: str) -> None:
    """Fill ``home`` by running the release in ``code``."""
    home.mkdir()
    with (
        tempfile.TemporaryDirectory() as scratch,
        running_hardhat(CHAIN_PORT, host=HOST) as hardhat,
        paying_on(hardhat, Path(scratch)) as paid,
        Shop() as shop,
        Scene(Path(scratch), cold_start=True, source=code) as scene,
    ):
        Path(scratch, "sitecustomize.py").write_text(FUTURE_CLOCK)
        env = {"PYTHONPATH": scratch}
        options = (*paid.options, "--allow-private", "on", "--name", "example", *ledger_options)
        root = scene.root(*options, host=HOST, port=ROOT_PORT, env=env)
        alice = _earn_credit(root, env, *ledger_options)
        (home / CREDIT).write_text(json.dumps(read_credit(root)))

        spec = {"extract": {"title": "h1::text"}}
        tasks = [{"kind": "scrape", "urls": [SITE + path], "spec": spec} for path in ("/assam", "/mate")]
        root.api.submit(tasks, name="undelivered")
        until(lambda: len(shop.requested) == len(tasks), "the requests")
        root.kill()
        shop.is_open.set()
        until(lambda: _count_outcomes(alice) == len(tasks), "the outcomes")
        alice.kill()
        for directory in (root.data, alice.data):
            shutil.move(directory, home)
    (home / alice.data.name / "host.json").unlink()  # it describes this machine
    replace_holder(home / root.data.name, *ledger_options[1:])
    delete_machine_files(home)
