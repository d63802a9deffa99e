"""Proxies, cookies and certificates in a swarm of real processes."""

from __future__ import annotations

from typing import Any

import pytest

from harness.scene import Scene
from harness.sites import ReceivedRequest, certificate, open_site, redirect, reply
from rendezvous.apps.crawler.policy.comparison import RESERVE_PER_WORKER

pytestmark = pytest.mark.slow

LOCAL = ("--p2p", "off", "--allow-private", "on")


def fetch_tasks(*urls: str) -> list[dict[str, Any]]:
    return [{"kind": "fetch", "urls": [url]} for url in urls]


def test_robots_txt_is_fetched_through_the_proxy_and_does_not_affect_other_jobs(scene: Scene) -> None:
    root = scene.root(*LOCAL, "--host-rate", "0")
    alice = scene.worker(root, *LOCAL, name="alice", link=root.url)
    forged = reply(b"User-agent: *\nDisallow: /a\nCrawl-delay: 3600")
    with (
        open_site({"/robots.txt": reply(b"User-agent: *\nDisallow: /b")}) as site,
        open_site({f"{site.url}/robots.txt": forged}) as proxy,
    ):
        tasks = fetch_tasks(f"{site.url}/a", f"{site.url}/b")
        root.api.wait_done(root.api.submit(tasks, request={"proxy": proxy.url})["job"], guard=[alice.process])
        assert proxy.paths == [f"{site.url}/robots.txt", f"{site.url}/b"]
        assert "root" in proxy.requests[0].headers["user-agent"]
        assert not site.requests

        root.api.wait_done(root.api.submit(tasks)["job"], guard=[alice.process])
        assert site.paths == ["/robots.txt", "/a"]


def test_workers_share_a_rotated_session_cookie_on_a_site_with_a_private_ca(scene: Scene) -> None:
    def item(request: ReceivedRequest) -> bytes:
        page = reply(request.target.replace("/", " ").encode())
        return page if "s3cret" in request.headers.get("cookie", "") else redirect("/")

    items = {f"/item/{number}": item for number in range(20)}
    links = "".join(f"<a href={path}>item</a>" for path in items).encode()
    tls, _ = certificate(scene.directory, "127.0.0.1")
    options = (*LOCAL, "--site-ca-file", str(scene.directory / "certificate.pem"))
    root = scene.root(*options, "--host-rate", "0")
    workers = [worker.process for worker in scene.workers(root, *options, names=("alice", "bob"), link=root.url)]

    def crawl(request: dict[str, Any]) -> set[tuple[str, str | None]]:
        """Return each page with its cookie. A worker may repeat a page to check the other."""
        with open_site({"/": reply(links, headers={"Set-Cookie": "session=s3cret"}), **items}, tls=tls) as site:
            start = [f"{site.url}/"]
            job = root.api.submit([{"kind": "crawl-page", "urls": start}], crawl={"start": start}, request=request)
            root.api.wait_done(job["job"], guard=workers)
        sent = [(seen.target, seen.headers.get("cookie")) for seen in site.requests if seen.target in items]
        assert sum(cookie == "session=s3cret" for _, cookie in sent) <= len(items) + len(workers) * RESERVE_PER_WORKER
        return set(sent)

    assert crawl({}) == {(path, "session=s3cret") for path in items}
    assert crawl({"cookies": {"session": "old"}}) == {(path, "session=s3cret") for path in items}
    assert crawl({"cookies": {"session": "old"}, "cookie_jar": False}) == {(path, "session=old") for path in items}
    assert not [path for path in scene.directory.rglob("*") if path.is_file() and b"s3cret" in path.read_bytes()]
