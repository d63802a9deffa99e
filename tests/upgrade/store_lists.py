"""Recorder of URL lists whose columns 0.8.0 copied into each result.

``scripts/dev/old_data --lists`` calls ``record``. The result is a root's data with a finished list and an interrupted
one, the finished list's rows and archive, and the state of the interrupted command.
"""

from __future__ import annotations

import shutil
import tempfile
from pathlib import Path
from typing import Final

from harness.patience import TEST_TIMEOUT_S
from harness.scene import Scene, until
from tests.upgrade.recorded_site import PageHandler, RecordedSite
from tests.upgrade.store_crawls import FUTURE_CLOCK, ROOT_OPTIONS, WORKER_OPTIONS, delete_machine_files
from tests.upgrade.store_functions import find_job

#: Fixed, because the stored URLs contain it. No other test listens on this loopback address.
ADDRESS: Final = ("127.0.0.127", 18127)
SITE: Final = "http://{}:{}".format(*ADDRESS)
#: The page and the customer of each input row.
ORDERS: Final = (("assam", "ada@example.com"), ("assam", "bob@example.com"), ("sencha", "cy@example.com"))
STALLED_PAGE: Final = "/sencha"


class Shop(RecordedSite):
    """A site with a heading on each page. With ``stall``, ``STALLED_PAGE`` never responds."""

    def __init__(self, *, stall: bool = False) -> None:
        self.stall = stall
        super().__init__(ADDRESS, _Handler)


class _Handler(PageHandler):
    server: Shop

    def do_GET(self) -> None:
        if self.path == STALLED_PAGE and self.server.stall:
            self.rfile.read()
        else:
            self.respond(200, f"<h1>{self.path[1:]}</h1>")


def build_arguments(home: Path, name: str) -> list[str]:
    """Return the arguments that submit the list. Its output is relative, because the resume key has that path."""
    return ["submit", str(home / "orders.csv"), "-e", "tea=h1::text", "--name", name, "-o", f"{name}.jsonl"]


def record(code: Path, home: Path) -> None:
    """Fill ``home`` by running the release in ``code``."""
    (home / "orders.csv").write_text("url,customer\n" + "".join(f"{SITE}/{page},{who}\n" for page, who in ORDERS))
    with (
        tempfile.TemporaryDirectory() as scratch,
        Shop() as shop,
        Scene(Path(scratch), cold_start=True, source=code) as scene,
    ):
        Path(scratch, "sitecustomize.py").write_text(FUTURE_CLOCK)
        env = {"PYTHONPATH": scratch, "SWARM_NAME": "alice", "XDG_STATE_HOME": str(home / "state")}
        root = scene.root(*ROOT_OPTIONS, "--name", "example", env=env)
        worker = scene.worker(root, *WORKER_OPTIONS, name="alice", env=env)
        finished = scene.start("finished", ["swarm", *build_arguments(home, "finished")], env=env)
        assert finished.wait(TEST_TIMEOUT_S) == 0, scene.tails()
        shutil.move(code / "finished.jsonl", home)
        archive = scene.start("archive", ["swarm", "results", "-o", str(home / "finished.car")], env=env)
        assert archive.wait(TEST_TIMEOUT_S) == 0, scene.tails()

        shop.stall = True
        interrupted = scene.start("interrupted", ["swarm", *build_arguments(home, "interrupted")], env=env)
        until(lambda: list(home.glob("state/*/crawls/*")), "the job to be saved", guard=[interrupted])
        until(lambda: find_job(root, "interrupted")["counts"].get("completed"), "a page", guard=[interrupted])
        interrupted.kill()
        worker.process.stop()
        root.process.stop()
        shutil.move(root.data, home)
    delete_machine_files(home)
    (home / "root-data/ledger.sqlite-reserve").unlink()  # a megabyte of random bytes
