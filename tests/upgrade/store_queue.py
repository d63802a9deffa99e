"""Recorder of a queue export with a crawl and a function job, both half finished.

``scripts/dev/old_data --queue`` calls ``record``. The result has the export, the function job's program, and the
results that the exporting root reported for each job.
"""

from __future__ import annotations

import json
import shutil
import sys
import tempfile
import threading
from pathlib import Path
from typing import Any, Final

from harness.patience import TEST_TIMEOUT_S
from harness.scene import Root, Scene, until
from tests.upgrade import pool_program
from tests.upgrade.recorded_site import PageHandler, RecordedSite
from tests.upgrade.store_crawls import FUTURE_CLOCK
from tests.upgrade.store_functions import PROGRAM, ROOT_OPTIONS, WORKER_OPTIONS, find_job

EXPORT: Final = "queue.jsonl"
RESULTS: Final = "results.json"
#: Fixed, because the stored URLs contain it. No other test listens on this loopback address.
ADDRESS: Final = ("127.0.0.96", 18096)
ALLOW_PRIVATE: Final = ("--allow-private", "on")
#: Each page's price, and the page that it links to. The crawl's rules exclude /mate.
PAGES: Final = {
    "/assam": ("3.10", "/ceylon"),
    "/ceylon": ("4.00", "/matcha"),
    "/matcha": ("9.95", "/sencha"),
    "/sencha": ("5.50", "/assam"),
}
_CRAWL: Final = (
    *("swarm", "crawl", "http://{}:{}/assam".format(*ADDRESS), "--name", "tea"),
    *("--exclude", "/mate", "-e", "price=p::text"),
)


class Shop(RecordedSite):
    """A site that never responds to a request for the path ``stalled``."""

    def __init__(self, stalled: str | None = None) -> None:
        self.stalled = stalled
        self.requested: list[str] = []
        super().__init__(ADDRESS, _Handler)


class _Handler(PageHandler):
    server: Shop

    def do_GET(self) -> None:
        self.server.requested.append(self.path)
        if self.path == self.server.stalled:
            threading.Event().wait()
        if self.path not in PAGES:
            self.respond(404)
            return
        price, link = PAGES[self.path]
        self.respond(200, f'<p>{price}</p><a href="{link}">More</a><a href="/mate">Mate</a>')


def operate(root: Root, *arguments: str) -> Path:
    """Run ``swarm-root``, and return the file with its output."""
    process = root.scene.start(arguments[0], ["swarm-root", *arguments, "--data", str(root.data)])
    assert process.wait(TEST_TIMEOUT_S) == 0, root.scene.tails()
    return process.out


def read_results(root: Root) -> dict[str, Any]:
    jobs = root.api.call("GET", "/v1/jobs").ok()["items"]
    return {job["name"]: root.api.call("GET", f"/v1/jobs/{job['id']}/results").ok()["items"] for job in jobs}


def record(code: Path, directory: Path) -> None:
    """Fill ``directory`` by running the release in ``code``."""
    program = str(shutil.copy(pool_program.__file__, directory / PROGRAM))
    with (
        tempfile.TemporaryDirectory() as scratch,
        Shop(stalled="/matcha") as shop,
        Scene(Path(scratch), cold_start=True, source=code) as scene,
    ):
        Path(scratch, "sitecustomize.py").write_text(FUTURE_CLOCK)  # a pool's job is abandoned after 30 days
        env = {"PYTHONPATH": scratch, "PYTHONDONTWRITEBYTECODE": "1", pool_program.STALL_VARIABLE: "1"}
        root = scene.root(*ROOT_OPTIONS, *ALLOW_PRIVATE, env=env)
        scene.worker(root, *WORKER_OPTIONS, *ALLOW_PRIVATE, "--tasks", program, name="alice", env=env)
        pool = scene.start("pool", [sys.executable, program, "interrupted"], env=env)
        until(lambda: find_job(root, "interrupted").get("total") == len(pool_program.TEXTS), "the calls", guard=[pool])
        crawl = scene.start("crawl", _CRAWL, env=env)
        until(lambda: shop.stalled in shop.requested, "the crawl to stall", guard=[crawl])
        shutil.copy(operate(root, "queue", "export"), directory / EXPORT)
        (directory / RESULTS).write_text(json.dumps(read_results(root)))
