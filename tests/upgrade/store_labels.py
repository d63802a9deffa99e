"""Recorder of unfinished work that requires the labels with which 0.7.0 kept tasks from older workers.

``scripts/dev/old_data --labels`` calls ``record``. The result is a root's data with a list, and with two schedules
that have each started a crawl. Other recordings have the remaining requirements: ``--code`` has ``binary-values``, and
``--drop-ins`` has the labels of sandboxes.
"""

from __future__ import annotations

import shutil
import tempfile
from pathlib import Path
from typing import Final

from harness.patience import TEST_TIMEOUT_S
from harness.scene import Scene
from tests.upgrade.recorded_site import PageHandler, RecordedSite
from tests.upgrade.store_crawls import FUTURE_CLOCK, ROOT_OPTIONS, delete_machine_files

#: Fixed, because the stored URLs contain it. No other test listens on this loopback address.
ADDRESS: Final = ("127.0.0.97", 18097)
SITE: Final = "http://{}:{}".format(*ADDRESS)
_PAGE: Final = """
<script type=application/ld+json>{{"@type": "Product", "name": "{name}", "sku": "SKU-{name}"}}</script>
<h1 data-card='{{"html": "<b>{name}</b>"}}'><em>{name}</em></h1>{body}
"""
PAGES: Final = {
    "/1": _PAGE.format(name="Assam", body="<p>$3.10</p><i>malty</i> <i>dark</i> <a href=/2>Next</a>"),
    "/2": _PAGE.format(name="Sencha", body="<p>$5.50</p><i>grassy</i>"),
}
_OPTIONS: Final = (
    *("-e", "price=p:not(.old, .sale) number:", "-e", "notes=i::text all:", "-e", "heading=h1 markdown:"),
    *("-e", "name=h1::attr(data-card) json:html css:b::text", "--auto", "product", "--purpose", "search"),
    *("--label", "pdf"),  # the root adds it to the tasks of linked PDF files
)
_CRAWL: Final = ("crawl", f"{SITE}/1", *_OPTIONS)
#: The further options of each schedule.
SCHEDULES: Final = {"pages": ("--next", "a", "--ignore-total"), "links": ("--follow-nofollow",)}
_LABELS: Final = {
    *("fields", "selectors", "values", "lists", "embedded", "auto", "markdown", "element-markdown", "pdf"),
    *("purpose", "steps", "ignore-total", "crawl-options"),
}


class Shop(RecordedSite):
    def __init__(self) -> None:
        super().__init__(ADDRESS, _Handler)


class _Handler(PageHandler):
    def do_GET(self) -> None:
        self.respond(200 if self.path in PAGES else 404, PAGES.get(self.path, ""))


def record(code: Path, home: Path, *root_options: str) -> None:
    """Fill ``home`` by running the release in ``code``, without a worker."""
    home.mkdir()
    with tempfile.TemporaryDirectory() as scratch, Scene(Path(scratch), cold_start=True, source=code) as scene:
        Path(scratch, "sitecustomize.py").write_text(FUTURE_CLOCK)
        env = {"PYTHONPATH": scratch}
        root = scene.root(*ROOT_OPTIONS, "--name", "example", *root_options, env=env)
        commands = [("submit", *(SITE + path for path in PAGES), *_OPTIONS, "--name", "list")]
        for name, options in SCHEDULES.items():
            commands += [("schedule", "add", name, "@yearly", *_CRAWL, *options), ("schedule", "run", name)]
        for arguments in commands:
            assert scene.start("swarm", ["swarm", *arguments], env=env).wait(TEST_TIMEOUT_S) == 0, scene.tails()
        tasks = root.api.call("GET", "/v1/tasks", status="pending").ok()["items"]
        assert {label for task in tasks for label in task["requires"]["labels"]} == _LABELS, tasks
        root.process.stop()
        shutil.move(root.data, home)
    delete_machine_files(home)
