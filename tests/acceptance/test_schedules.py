"""A weekly scheduled crawl, end to end."""

from __future__ import annotations

import csv
import signal

import psutil
import pytest

from harness.patience import TEST_TIMEOUT_S
from harness.scene import Scene, until


@pytest.mark.slow
def test_scheduled_crawl_results_are_available_by_schedule_name(scene: Scene) -> None:
    root = scene.root("--p2p", "off", "--allow-private", "on", "--host-rate", "0")
    scene.worker(root, "--p2p", "off", "--allow-private", "on", name="alice")
    site = scene.site("--pages", "3")

    added = scene.swarm(
        *("schedule", "add", "shop", "0 6 * * 1", "--timezone", "Europe/Berlin"),
        *("crawl", site, "-e", "title=title::text", "--since", "last"),
    )
    assert added.startswith("shop: next run Mon ")
    assert " 06:00 CE" in added
    job = scene.swarm("schedule", "run", "shop").strip()
    follow = ("swarm", "results", "shop", "--follow", "-o", str(scene.directory / "shop-{date}.csv"))
    following = scene.start("follow", follow)
    table = until(lambda: next(scene.directory.glob("shop-20*.csv"), None), "the table", guard=[following])
    # Python drops a KeyboardInterrupt that a finalizer raises, and so does msgspec while it inspects a type.
    until(lambda: "returned HTTP 404" in following.log.read_text(), "the end of the report")
    until(lambda: psutil.Process(following.pid).status() == psutil.STATUS_SLEEPING, "the wait for the next run")
    following.signal(signal.SIGINT)
    assert following.wait(TEST_TIMEOUT_S) == 130

    with table.open() as file:
        rows = list(csv.DictReader(file))
    assert rows
    assert {row["_change"] for row in rows} == {"new"}
    assert scene.swarm("results", "shop").count("\n") == len(rows)
    until(lambda: "still running" not in scene.swarm("schedule", "list"), "the run to finish")
    assert f"{len(rows)} completed" in scene.swarm("schedule", "list")
    assert job in scene.swarm("schedule", "show", "shop")
