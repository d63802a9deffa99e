"""Proxies, cookies and certificates in a swarm of real processes."""

from __future__ import annotations

from typing import Any

from tests.acceptance.harness import Scene
from tests.sites import open_site, reply

LOCAL = ("--p2p", "off", "--allow-private", "on")


def fetch_tasks(*urls: str) -> list[dict[str, Any]]:
    return [{"kind": "fetch", "urls": [url]} for url in urls]


def test_robots_txt_is_fetched_through_the_proxy_and_does_not_affect_other_jobs(scene: Scene) -> None:
    root = scene.root(*LOCAL, "--host-rate", "0")
    alice = scene.worker(root, *LOCAL, name="alice")
    forged = reply(b"User-agent: *\nDisallow: /a\nCrawl-delay: 3600")
    with (
        open_site({"/robots.txt": reply(b"User-agent: *\nDisallow: /b")}) as site,
        open_site({f"{site.url}/robots.txt": forged}) as proxy,
    ):
        tasks = fetch_tasks(f"{site.url}/a", f"{site.url}/b")
        root.door.wait_done(root.door.submit(tasks, request={"proxy": proxy.url})["job"], guard=[alice.process])
        assert proxy.paths == [f"{site.url}/robots.txt", f"{site.url}/b"]
        assert "root" in proxy.asked[0].headers["user-agent"]
        assert not site.asked

        root.door.wait_done(root.door.submit(tasks)["job"], guard=[alice.process])
        assert site.paths == ["/robots.txt", "/a"]
