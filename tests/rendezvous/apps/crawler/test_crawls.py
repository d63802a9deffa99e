"""Tests for crawl submissions and the baseline data in grants."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import msgspec
import pytest

from harness.api import HELLO, ApiHarness, Caller, Worker, running_api
from swarm.content.manifest import ContentRef, UrlOutcome
from swarm.content.outlinks import Outlinks
from swarm.ipfs.cid import raw_cid
from swarm.wire import REQUESTS_LABEL, encode

URL = "http://shop.example/"
CRAWLER = msgspec.structs.replace(HELLO, kinds={"crawl-page": "1"}, labels=(REQUESTS_LABEL,))
PAGE = UrlOutcome(url=URL, status=200, headers={"etag": '"1"'}, record_count=0)


async def crawl(caller: Caller, *, since: str | None = None, spec: Any = None, **fields: Any) -> str:
    task = {"kind": "crawl-page", "urls": [URL], "spec": spec or {"extract": {"price": ".price"}}}
    rules = {"start": [URL], **({"since": since} if since else {})}
    return str((await caller.post("/v1/tasks", {"tasks": [task], "crawl": rules, **fields})).data["job"])


async def fetch(api: ApiHarness, name: str, *outcomes: UrlOutcome) -> Any:
    """Run the next task on a new worker with these outcomes, and return the task as granted."""
    worker: Worker = await api.worker(name)
    (grant,) = (await worker.poll(want=1, hello=CRAWLER))["grants"]
    await worker.poll(done=[worker.done(grant, kind="crawl-page", outcomes=outcomes)])
    return grant["task"]


async def test_different_cookies_mark_baseline_request_as_changed(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        carol = await api.requester("carol")
        cookies = [
            {"request": {"cookies": {"session": session}}, "trust_all_workers": True} for session in ("a", "a", "b")
        ]
        jobs = [await crawl(carol, **cookies[0])]
        assert "earlier" not in await fetch(api, "one", PAGE)
        jobs.append(await crawl(carol, since=jobs[0], **cookies[1]))
        same = (await fetch(api, "two", PAGE))["earlier"]
        await crawl(carol, since=jobs[1], **cookies[2])
        other = (await fetch(api, "three", PAGE))["earlier"]

    assert not {"is_alike", "is_asked_alike"} & same.keys()  # both default to true
    assert other["is_asked_alike"] is False
    assert "is_alike" not in other


async def test_baseline_result_without_outcomes_is_ignored(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        carol = await api.requester("carol")
        first = await crawl(carol)
        await fetch(api, "one")
        await crawl(carol, since=first)

        assert "outcome" not in (await fetch(api, "two", PAGE))["earlier"]


async def test_sitemap_date_of_a_stored_task_is_not_sent_to_the_worker(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        spec = {"extract": {"price": ".price"}}
        await crawl(await api.requester("carol"), since="last", spec=spec | {"modified": 1_000})

        assert (await fetch(api, "one", PAGE))["spec"] == spec


async def test_grant_reports_whether_baseline_content_is_stored(tmp_path: Path) -> None:
    kept, lost = (ContentRef(raw_cid(body), len(body)) for body in (b"kept", b"lost"))
    pages = {f"{URL}{name}": ref for name, ref in {"kept": kept, "lost": lost}.items()}
    async with running_api(tmp_path) as api:
        carol = await api.requester("carol")
        await api.server.store.put_many([(kept.cid, b"kept"), (lost.cid, b"lost")])
        tasks = [{"kind": "crawl-page", "urls": [url]} for url in pages]
        first = (await carol.post("/v1/tasks", {"tasks": tasks, "crawl": {"start": [*pages]}})).data["job"]
        alice = await api.worker("one")
        grants = (await alice.poll(want=2, hello=CRAWLER))["grants"]
        outcomes = [
            UrlOutcome(url=url, status=200, body=pages[url]) for grant in grants for url in grant["task"]["urls"]
        ]
        done = [
            alice.done(grant, kind="crawl-page", outcomes=(outcome,))
            for grant, outcome in zip(grants, outcomes, strict=True)
        ]
        await alice.poll(done=done)
        await api.server.store.delete(lost.cid)
        await carol.post("/v1/tasks", {"tasks": tasks, "crawl": {"start": [*pages], "since": first}})
        bob = await api.worker("two")
        again = [grant["task"] for grant in (await bob.poll(want=2, hello=CRAWLER))["grants"]]

    assert {task["urls"][0]: task["earlier"].get("is_here", True) for task in again} == {
        f"{URL}kept": True,
        f"{URL}lost": False,
    }


@pytest.mark.slow
async def test_large_sitemaps_are_processed_sequentially(tmp_path: Path) -> None:
    """Only one large sitemap may be in the root's memory at a time."""
    urls = {name: [f"{URL}{name}/{number}/{'x' * 60}" for number in range(1_000)] for name in "ab"}
    async with running_api(tmp_path) as api:
        carol = await api.requester("carol")
        tasks = [{"kind": "crawl-page", "urls": [f"{URL}{name}"]} for name in urls]
        job = (await carol.post("/v1/tasks", {"tasks": tasks, "crawl": {"start": [URL]}})).data["job"]
        done = []
        worker = await api.worker("one")
        for grant in (await worker.poll(want=2, hello=CRAWLER))["grants"]:
            (url,) = grant["task"]["urls"]
            body = encode(Outlinks(links=tuple(urls[url[-1]])))
            links = ContentRef(raw_cid(body), len(body))
            await api.server.store.put_many([(links.cid, body)])
            done.append(worker.done(grant, kind="crawl-page", outcomes=(UrlOutcome(url=url, links=links),)))
        await worker.poll(done=done)
        pages = f"/v1/tasks?job={job}&limit=500"
        first = (await carol.get(pages)).data
        found = [task["urls"][0].split("/")[3] for task in first["items"]]
        while first.get("next"):
            first = (await carol.get(f"{pages}&cursor={first['next']}")).data
            found += [task["urls"][0].split("/")[3] for task in first["items"]]

    assert "".join(found[2:]) in ("a" * 1_000 + "b" * 1_000, "b" * 1_000 + "a" * 1_000)


async def test_other_requesters_crawl_cannot_be_baseline(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        carol, dave = await api.requester("carol"), await api.requester("dave")
        carols_job = await crawl(carol)
        await fetch(api, "one", PAGE)
        assert (
            await dave.post("/v1/tasks", {"tasks": [], "crawl": {"start": [URL], "since": carols_job}})
        ).status >= 400
        await crawl(dave, spec={"since": carols_job})

        assert "earlier" not in await fetch(api, "two", PAGE)


async def test_invalid_start_url_is_rejected(tmp_path: Path) -> None:
    async with running_api(tmp_path) as api:
        carol = await api.requester("carol")
        job = await crawl(carol)
        task = {"kind": "crawl-page", "urls": [URL]}
        for rejected in (
            await carol.post("/v1/tasks", {"tasks": [task], "crawl": {"start": [URL, "shop"]}}),
            await carol.post(f"/v1/jobs/{job}/rules", {"start": ["shop"]}),
        ):
            assert (rejected.status, rejected.code) == (400, "bad_url")
            assert rejected.body["error"]["message"].startswith("invalid start URL: ")
