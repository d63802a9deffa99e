"""What the door tells a worker of a page that an earlier crawl had."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import msgspec

from swarm.content.cid import raw_cid
from swarm.content.manifest import ContentRef, UrlOutcome
from swarm.content.outlinks import Outlinks
from swarm.wire import REQUESTS_LABEL, encode
from tests.rendezvous.api_harness import HELLO, ApiHarness, Caller, Worker, running_api

URL = "http://shop.example/"
CRAWLER = msgspec.structs.replace(HELLO, kinds={"crawl-page": "1"}, labels=(REQUESTS_LABEL,))
PAGE = UrlOutcome(url=URL, status=200, headers={"etag": '"1"'}, record_count=0)


async def crawl(caller: Caller, *, since: str | None = None, spec: Any = None, **asked: Any) -> str:
    task = {"kind": "crawl-page", "urls": [URL], "spec": spec or {"extract": {"price": ".price"}}}
    rules = {"start": [URL], **({"since": since} if since else {})}
    return str((await caller.post("/v1/tasks", {"tasks": [task], "crawl": rules, **asked})).data["job"])


async def fetch(stage: ApiHarness, name: str, *outcomes: UrlOutcome) -> Any:
    """The page as a worker is granted it, which then says what it has found."""
    worker: Worker = await stage.worker(name)
    (grant,) = (await worker.poll(want=1, hello=CRAWLER))["grants"]
    await worker.poll(done=[worker.done(grant, kind="crawl-page", outcomes=outcomes)])
    return grant["task"]


async def test_a_page_that_is_asked_for_with_other_cookies_is_compared_by_its_rows(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage:
        carol = await stage.requester("carol")
        cookies = [{"request": {"cookies": {"session": session}}} for session in ("a", "a", "b")]
        jobs = [await crawl(carol, **cookies[0])]
        assert "earlier" not in await fetch(stage, "one", PAGE)
        jobs.append(await crawl(carol, since=jobs[0], **cookies[1]))
        same = (await fetch(stage, "two", PAGE))["earlier"]
        await crawl(carol, since=jobs[1], **cookies[2])
        other = (await fetch(stage, "three", PAGE))["earlier"]

    assert not {"is_alike", "is_asked_alike"} & same.keys()  # both are
    assert other["is_asked_alike"] is False
    assert "is_alike" not in other


async def test_a_result_that_tells_of_no_page_is_compared_with_as_none(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage:
        carol = await stage.requester("carol")
        first = await crawl(carol)
        await fetch(stage, "one")
        await crawl(carol, since=first)

        assert "outcome" not in (await fetch(stage, "two", PAGE))["earlier"]


async def test_a_page_is_told_whether_its_own_contents_can_still_be_read(tmp_path: Path) -> None:
    kept, lost = (ContentRef(raw_cid(body), len(body)) for body in (b"kept", b"lost"))
    pages = {f"{URL}{name}": ref for name, ref in {"kept": kept, "lost": lost}.items()}
    async with running_api(tmp_path) as stage:
        carol = await stage.requester("carol")
        await stage.server.store.put_many([(kept.cid, b"kept"), (lost.cid, b"lost")])
        tasks = [{"kind": "crawl-page", "urls": [url]} for url in pages]
        first = (await carol.post("/v1/tasks", {"tasks": tasks, "crawl": {"start": [*pages]}})).data["job"]
        one = await stage.worker("one")
        grants = (await one.poll(want=2, hello=CRAWLER))["grants"]
        outcomes = [
            UrlOutcome(url=url, status=200, body=pages[url]) for grant in grants for url in grant["task"]["urls"]
        ]
        done = [one.done(grant, kind="crawl-page", outcomes=(of,)) for grant, of in zip(grants, outcomes, strict=True)]
        await one.poll(done=done)
        await stage.server.store.delete(lost.cid)
        await carol.post("/v1/tasks", {"tasks": tasks, "crawl": {"start": [*pages], "since": first}})
        two = await stage.worker("two")
        again = [grant["task"] for grant in (await two.poll(want=2, hello=CRAWLER))["grants"]]

    assert {task["urls"][0]: task["earlier"].get("is_here", True) for task in again} == {
        f"{URL}kept": True,
        f"{URL}lost": False,
    }


async def test_long_sitemaps_are_taken_in_one_after_another(tmp_path: Path) -> None:
    """However many a swarm reads at once, one of them is in the root's memory."""
    urls = {name: [f"{URL}{name}/{number}/{'x' * 60}" for number in range(1_000)] for name in "ab"}
    async with running_api(tmp_path) as stage:
        carol = await stage.requester("carol")
        tasks = [{"kind": "crawl-page", "urls": [f"{URL}{name}"]} for name in urls]
        job = (await carol.post("/v1/tasks", {"tasks": tasks, "crawl": {"start": [URL]}})).data["job"]
        done = []
        worker = await stage.worker("one")
        for grant in (await worker.poll(want=2, hello=CRAWLER))["grants"]:
            (url,) = grant["task"]["urls"]
            body = encode(Outlinks(links=tuple(urls[url[-1]])))
            links = ContentRef(raw_cid(body), len(body))
            await stage.server.store.put_many([(links.cid, body)])
            done.append(worker.done(grant, kind="crawl-page", outcomes=(UrlOutcome(url=url, links=links),)))
        await worker.poll(done=done)
        pages = f"/v1/tasks?job={job}&limit=500"
        first = (await carol.get(pages)).data
        found = [task["urls"][0].split("/")[3] for task in first["items"]]
        while first.get("next"):
            first = (await carol.get(f"{pages}&cursor={first['next']}")).data
            found += [task["urls"][0].split("/")[3] for task in first["items"]]

    assert "".join(found[2:]) in ("a" * 1_000 + "b" * 1_000, "b" * 1_000 + "a" * 1_000)


async def test_nobody_is_told_of_anothers_crawl(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage:
        carol, dave = await stage.requester("carol"), await stage.requester("dave")
        hers = await crawl(carol)
        await fetch(stage, "one", PAGE)
        assert (await dave.post("/v1/tasks", {"tasks": [], "crawl": {"start": [URL], "since": hers}})).status >= 400
        await crawl(dave, spec={"since": hers})

        assert "earlier" not in await fetch(stage, "two", PAGE)


async def test_a_crawl_begins_at_an_address(tmp_path: Path) -> None:
    async with running_api(tmp_path) as stage:
        carol = await stage.requester("carol")
        job = await crawl(carol)
        task = {"kind": "crawl-page", "urls": [URL]}
        for refused in (
            await carol.post("/v1/tasks", {"tasks": [task], "crawl": {"start": [URL, "shop"]}}),
            await carol.post(f"/v1/jobs/{job}/rules", {"start": ["shop"]}),
        ):
            assert (refused.status, refused.code) == (400, "bad_url")
            assert refused.body["error"]["message"].startswith("where the crawl starts: ")
