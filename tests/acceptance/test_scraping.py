"""Extraction and request options with a real root and worker."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import pytest

from harness.scene import Scene
from harness.sites import ReceivedRequest, Site, open_site, reply

pytestmark = pytest.mark.slow

STORY = "It is steamed at once, so that it stays green, and rolled until it looks like needles. " * 3
TEA = f"""<!doctype html><title>Tea</title><main><h1>Sencha</h1><p>{STORY}</main><a href=/more>More</a>
<script type="application/ld+json">{{"@type": "Product", "offers": {{"@type": "Offer", "price": 4.2}},}}</script>"""


@pytest.fixture
def site() -> Iterator[Site]:
    html = {"Content-Type": "text/html; charset=utf-8"}
    with open_site({"/robots.txt": reply(b""), "/tea": reply(TEA.encode(), headers=html)}) as served:
        yield served


def rows_of(scene: Scene, *options: str, code: int = 0) -> list[dict[str, Any]]:
    """Wait for the latest job and return its rows."""
    file = scene.directory / "rows.jsonl"
    scene.swarm("results", "-o", str(file), *options, code=code)
    return [json.loads(line) for line in file.read_text().splitlines()]


def test_markdown_links_json_ld_and_schema(scene: Scene, site: Site) -> None:
    root = scene.root("--allow-private", "on")
    scene.worker(root, "--allow-private", "on", name="alice")
    schema = scene.directory / "schema.json"
    schema.write_text('{"properties": {"price": {"type": "number", "maximum": 4}}}')
    fields = ("--markdown", "--links", "-e", "price=jsonld:Offer[0].price")
    scene.swarm("submit", f"{site.url}/tea", *fields, "--detach")
    (row,) = rows_of(scene)

    assert row["markdown"].startswith("# Sencha\n")
    assert row["links"] == [{"url": f"{site.url}/more", "text": "More", "rel": ""}]
    assert row["price"] == 4.2

    scene.swarm("submit", f"{site.url}/tea", *fields, "--schema", str(schema), "--detach")
    assert rows_of(scene, "--accept") == []
    (broken,) = rows_of(scene, "--failed", code=4)
    assert (broken["_reason"], broken["price"]) == ("schema", 4.2)
    assert broken["_detail"] == "price: 4.2 is greater than the maximum of 4"


def test_credentials_reach_the_site_and_do_not_leak(scene: Scene) -> None:
    def search(request: ReceivedRequest) -> bytes:
        authorization = request.headers.get("authorization", "nobody")
        return reply(f"<h1>{request.method} {request.body.decode()}</h1><p>{len(authorization)}</p>".encode())

    root = scene.root("--allow-private", "on")
    worker = scene.worker(root, "--allow-private", "on", name="alice", link=root.url)
    secrets = ("q=s3cret", "Bearer s3cret", "s3cret-cookie")
    credentials = ("--body", secrets[0], "-H", f"Authorization: {secrets[1]}", "--cookie", f"session={secrets[2]}")
    html = {"Content-Type": "text/html"}
    pages = {"/": reply(b"<a href=/club>in</a>", headers=html), "/club": reply(b"<h1>club</h1>", headers=html)}
    with open_site({"/robots.txt": reply(b""), "/search": search, **pages}) as site:
        scene.swarm(
            "submit", f"{site.url}/search", *credentials, "-e", "asked=h1::text", "-e", "known=p::text", "--detach"
        )
        (row,) = rows_of(scene)
        (request,) = [request for request in site.requests if request.target == "/search"]
        crawled = scene.swarm("crawl", f"{site.url}/", *credentials[2:], "-e", "title=h1::text")
        (inside,) = [request for request in site.requests if request.target == "/club"]

    assert (row["asked"], row["known"]) == ("POST q=s3cret", str(len(secrets[1])))
    assert request.headers["cookie"] == f"session={secrets[2]}"
    assert json.loads(crawled)["title"] == "club"
    assert (inside.headers["authorization"], inside.headers["cookie"]) == (secrets[1], f"session={secrets[2]}")
    outputs = [crawled, scene.swarm("show", row["_task"]), scene.swarm("show", row["_task"], "--json")]
    outputs += [process.log.read_text() + process.out.read_text() for process in scene.running]
    outputs += [
        str(file.read_bytes()) for file in worker.data.rglob("*") if file.is_file() and "blocks" not in file.parts
    ]
    assert not [secret for secret in secrets[1:] for text in outputs if secret in text]
