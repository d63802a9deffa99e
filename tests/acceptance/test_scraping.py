"""What people ask of pages, through a real root and worker."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import pytest

from tests.acceptance.harness import Scene
from tests.sites import ReceivedRequest, Site, open_site, reply

STORY = "It is steamed at once, so that it stays green, and rolled until it looks like needles. " * 3
TEA = f"""<!doctype html><title>Tea</title><main><h1>Sencha</h1><p>{STORY}</main><a href=/more>More</a>
<script type="application/ld+json">{{"@type": "Product", "offers": {{"@type": "Offer", "price": 4.2}},}}</script>"""


@pytest.fixture
def site() -> Iterator[Site]:
    html = {"Content-Type": "text/html; charset=utf-8"}
    with open_site({"/robots.txt": reply(b""), "/tea": reply(TEA.encode(), headers=html)}) as served:
        yield served


def rows_of(scene: Scene, *options: str) -> list[dict[str, Any]]:
    """The rows of the latest job, once it has ended."""
    file = scene.directory / "rows.jsonl"
    scene.swarm("results", "-o", str(file), *options)
    return [json.loads(line) for line in file.read_text().splitlines()]


def test_a_worker_takes_data_without_selectors(scene: Scene, site: Site) -> None:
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
    (broken,) = rows_of(scene, "--failed")
    assert (broken["_reason"], broken["price"]) == ("schema", 4.2)
    assert broken["_detail"] == "price: 4.2 is greater than the maximum of 4"


def test_what_requests_carry_reaches_the_site_and_nobody_else(scene: Scene) -> None:
    def found(asked: ReceivedRequest) -> bytes:
        who = asked.headers.get("authorization", "nobody")
        return reply(f"<h1>{asked.method} {asked.body.decode()}</h1><p>{len(who)}</p>".encode())

    root = scene.root("--allow-private", "on")
    worker = scene.worker(root, "--allow-private", "on", name="alice")
    secrets = ("q=s3cret", "Bearer s3cret", "s3cret-cookie")
    own = ("--body", secrets[0], "-H", f"Authorization: {secrets[1]}", "--cookie", f"session={secrets[2]}")
    html = {"Content-Type": "text/html"}
    pages = {"/": reply(b"<a href=/club>in</a>", headers=html), "/club": reply(b"<h1>club</h1>", headers=html)}
    with open_site({"/robots.txt": reply(b""), "/search": found, **pages}) as site:
        scene.swarm("submit", f"{site.url}/search", *own, "-e", "asked=h1::text", "-e", "known=p::text", "--detach")
        (row,) = rows_of(scene)
        (asked,) = [asked for asked in site.requests if asked.target == "/search"]
        crawled = scene.swarm("crawl", f"{site.url}/", *own[2:], "-e", "title=h1::text")
        (inside,) = [asked for asked in site.requests if asked.target == "/club"]

    assert (row["asked"], row["known"]) == ("POST q=s3cret", str(len(secrets[1])))
    assert asked.headers["cookie"] == f"session={secrets[2]}"
    assert json.loads(crawled)["title"] == "club"
    assert (inside.headers["authorization"], inside.headers["cookie"]) == (secrets[1], f"session={secrets[2]}")
    told = [crawled, scene.swarm("show", row["_task"]), scene.swarm("show", row["_task"], "--json")]
    told += [process.log.read_text() + process.out.read_text() for process in scene.running]
    told += [str(file.read_bytes()) for file in worker.data.rglob("*") if file.is_file() and "blocks" not in file.parts]
    assert not [secret for secret in secrets[1:] for text in told if secret in text]
