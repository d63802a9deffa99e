"""Runs are compared with what this release reads on the baseline's pages."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
import orjson
import pytest

from harness.api import HELLO, ApiHarness, running_api
from swarm.apps.crawler.extract.versions import VERSIONS
from swarm.content.manifest import ContentRef, UrlOutcome
from swarm.ipfs.cid import raw_cid
from swarm.wire import ROWS_LOST
from tests.rendezvous.api.dispatch.test_session import open_session

KIND, CURRENT, OLDER = "crawl-page", VERSIONS["crawl-page"], "2"
URLS = [f"http://shop.example/tea/{number}" for number in range(30)]
#: Version 2 reads the hidden note, and only the sign of the price.
PAGE = b"<p class=price>$<!-- -->4</p><p class=note><i class=hidden>Sold out</i></p>"
PRICE, NOTE = {"price": ".price::text"}, {"note": ".note text:"}


async def store(api: ApiHarness, content: bytes) -> ContentRef:
    await api.server.store.put(raw_cid(content), content)
    return ContentRef(raw_cid(content), len(content))


def build_hello(version: str) -> Any:
    return msgspec.structs.replace(HELLO, kinds={KIND: version}, slots=100)


async def submit(api: ApiHarness, fields: dict[str, str], urls: list[str], **rules: str) -> str:
    tasks = [{"kind": KIND, "urls": [url], "spec": {"extract": fields}} for url in urls]
    job = {"tasks": tasks, "name": "tea", "crawl": {"start": urls, **rules}}
    return str((await api.operator.post("/v1/tasks", job)).data["job"])


async def complete(api: ApiHarness, worker: Any, grants: list[Any], version: str, row_of: Callable[[str], Any]) -> None:
    done = []
    for grant in grants:
        (url,) = grant["task"]["urls"]
        records = await store(api, orjson.dumps(row) + b"\n") if (row := row_of(url)) else None
        contents = {"body": await store(api, PAGE), "links": await store(api, b"{}"), "records": records}
        outcome = UrlOutcome(url=url, status=200, headers={"etag": "1"}, record_count=int(bool(row)), **contents)
        done.append(worker.done(grant, kind=KIND, outcomes=(outcome,), versions={KIND: version}))
    await worker.poll(free=0, done=done)


@pytest.mark.slow
@pytest.mark.parametrize(("version", "expects_warning"), [(OLDER, False), (CURRENT, True)])
@pytest.mark.parametrize("loses_rows", [False, True])
async def test_what_an_upgrade_no_longer_reads_is_not_a_loss(
    tmp_path: Path, version: str, expects_warning: bool, loses_rows: bool
) -> None:
    fields, name = (NOTE, ROWS_LOST) if loses_rows else (PRICE | NOTE, "note")

    def read_now(url: str) -> Any:
        if loses_rows:
            return {"note": "New"} if url == URLS[0] else None
        return {"price": "$4", "note": ""}

    async with running_api(tmp_path, host_rate=0.0, newcomer_budget=0) as api:
        worker = await api.trusted_worker("alice")
        for executor, row_of in ((version, lambda _: {"price": "$", "note": "Sold out"}), (CURRENT, read_now)):
            job = await submit(api, fields, URLS)
            grants = (await worker.poll(want=100, free=100, hello=build_hello(executor)))["grants"]
            await complete(api, worker, grants, executor, row_of)
            warnings = (await api.operator.get(f"/v1/jobs/{job}/fields")).data.get("warnings", [])

    assert (name in {warning["field"] for warning in warnings}, bool(warnings)) == (expects_warning, expects_warning)


@pytest.mark.parametrize(("version", "price"), [(CURRENT, "$4"), (OLDER, "$")])
async def test_an_assigned_worker_gets_the_baseline_as_it_would_read_it(
    tmp_path: Path, version: str, price: str
) -> None:
    async with running_api(tmp_path, mode="assign", host_rate=0.0) as api:
        alice, bob = await api.trusted_worker("alice"), await api.trusted_worker("bob")
        async with open_session(api, alice) as session:
            await session.poll(hello=build_hello(OLDER))
            first = await submit(api, PRICE, URLS[:1])
            await complete(api, alice, (await session.receive())["grants"], OLDER, lambda _: {"price": "$"})
        async with open_session(api, bob) as session:
            await session.poll(hello=build_hello(version))
            await submit(api, PRICE, URLS[:1], since=first)
            (grant,) = (await session.receive())["grants"]

        earlier = grant["task"]["earlier"]
        assert orjson.loads(await api.server.store.get(earlier["outcome"]["records"]["cid"])) == {"price": price}
        assert earlier.get("is_asked_alike", True) == (version == OLDER)


@pytest.mark.parametrize(
    ("earlier", "expected"),
    [
        ({"each": "auto:article", "templates": "ab"}, "ab"),
        ({"each": "auto:article"}, None),
        ({"each": "auto:product", "templates": "ab"}, "cd"),
    ],
)
async def test_a_run_has_the_model_of_a_baseline_with_the_same_page_type(
    tmp_path: Path, earlier: dict[str, str], expected: str | None
) -> None:
    async with running_api(tmp_path, host_rate=0.0) as api:
        worker = await api.trusted_worker("alice")
        rules: dict[str, Any] = {"start": URLS[:1]}
        for spec in (earlier, {"each": "auto:article", "templates": "cd"}):
            task = {"kind": KIND, "urls": URLS[:1], "spec": {"extract": {"_": "auto:_"}, **spec}}
            rules["since"] = (await api.operator.post("/v1/tasks", {"tasks": [task], "crawl": rules})).data["job"]
            (grant,) = (await worker.poll(want=1, free=1, hello=build_hello(CURRENT)))["grants"]
            await complete(api, worker, [grant], CURRENT, lambda _: {"title": "Tea"})

    assert grant["task"]["spec"].get("templates") == expected


@pytest.mark.slow
@pytest.mark.parametrize("pages", [4, 30])
async def test_fields_are_compared_with_the_last_run_of_the_same_page_type(tmp_path: Path, pages: int) -> None:
    urls = URLS[:pages]
    runs = [("auto:article", "Tea"), ("auto:list", None), ("auto:article", None)]
    jobs, views = [], []
    async with running_api(tmp_path, host_rate=0.0, newcomer_budget=0) as api:
        worker = await api.trusted_worker("alice")
        for each, title in runs:
            spec = {"extract": {"title": "auto:title", "text": "auto:text"}, "each": each}
            tasks = [{"kind": KIND, "urls": [url], "spec": spec} for url in urls]
            jobs.append((await api.operator.post("/v1/tasks", {"tasks": tasks, "crawl": {"start": urls}})).data["job"])
            grants = (await worker.poll(want=100, free=100, hello=build_hello(CURRENT)))["grants"]
            await complete(api, worker, grants, CURRENT, lambda _, title=title: {"title": title, "text": "Leaves"})
            views.append((await api.operator.get(f"/v1/jobs/{jobs[-1]}/fields")).data)

    assert [view.get("before") for view in views] == [None, None, jobs[0]]
    assert [[warning["field"] for warning in view.get("warnings", [])] for view in views] == [[], [], ["title"]]


@pytest.mark.slow
@pytest.mark.parametrize("pages", [4, 30])
@pytest.mark.parametrize("other", [{"extract": {"text": "pre text:", "url": "a::text"}}, {"each": "aside"}])
async def test_a_field_is_compared_with_the_last_run_of_the_same_selector(
    tmp_path: Path, pages: int, other: dict[str, Any]
) -> None:
    urls = URLS[:pages]
    headings = {"extract": {"text": "h2 text:", "url": "a::text"}}
    runs = [(headings, "Tea"), (headings | other, None), (headings | other, None), (headings, None)]
    warned = []
    async with running_api(tmp_path, host_rate=0.0, newcomer_budget=0) as api:
        worker = await api.trusted_worker("alice")
        for spec, text in runs:
            tasks = [{"kind": KIND, "urls": [url], "spec": spec} for url in urls]
            job = (await api.operator.post("/v1/tasks", {"tasks": tasks, "crawl": {"start": urls}})).data["job"]
            grants = (await worker.poll(want=100, free=100, hello=build_hello(CURRENT)))["grants"]
            await complete(api, worker, grants, CURRENT, lambda url, text=text: {"text": text, "url": url})
            view = (await api.operator.get(f"/v1/jobs/{job}/fields")).data
            warned.append([warning["field"] for warning in view.get("warnings", [])])

    assert warned == [[], [], [], ["text"]]
