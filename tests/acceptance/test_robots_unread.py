"""Isolation of a site whose robots.txt request hangs."""

from __future__ import annotations

import contextlib
import threading
from functools import partial

import pytest

from harness.patience import TEST_TIMEOUT_S
from harness.scene import Scene, until
from harness.sites import ReceivedRequest, open_site, reply

GOOD = 9
PAGES = 3


def page(url: str, **more: object) -> dict[str, object]:
    return {"kind": "scrape", "urls": [url], "spec": {"extract": {"title": "h1::text"}}, **more}


@pytest.mark.slow
def test_hanging_robots_txt_does_not_delay_other_sites(scene: Scene) -> None:
    finished = threading.Event()

    def hang(_request: ReceivedRequest) -> bytes:
        finished.wait(TEST_TIMEOUT_S)
        return reply(status=503)

    with contextlib.ExitStack() as sites:
        tea = {f"/{number}": reply(b"<h1>Tea</h1>") for number in range(PAGES)}
        broken = sites.enter_context(open_site({**tea, "/robots.txt": hang}))
        sites.callback(finished.set)
        good = [sites.enter_context(open_site(tea)) for _ in range(GOOD)]
        root = scene.root("--p2p", "off", "--allow-private", "on", "--host-rate", "0")
        alice = scene.worker(root, "--p2p", "off", "--allow-private", "on", "--slots", "2", name="alice")
        # The broken site's tasks have priority, so they fill every slot first.
        stalled = root.api.submit([page(f"{broken.url}{path}", priority=9) for path in tea])
        job = root.api.submit([page(f"{site.url}{path}") for site in good for path in tea])["job"]

        assert root.api.wait_done(job, guard=[alice.process])["counts"] == {"completed": GOOD * PAGES}
        deferred = [event for event in alice.process.events() if event["event"] == "task_deferred"]
        assert deferred
        assert [event for event in deferred if "wait_s" in event] == [], (
            "the worker stopped claiming tasks for all sites"
        )
        for task in stalled["tasks"]:  # poll, because the task may be in the middle of a retry
            until(partial(_why_mentions_robots, scene, task["id"], broken.url), "`swarm why` to name the robots.txt")
        assert set(broken.paths) == {"/robots.txt"}


def _why_mentions_robots(scene: Scene, task: str, site: str) -> bool:
    return f"robots.txt of {site}" in scene.swarm("why", task)
