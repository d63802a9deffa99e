from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping
from importlib.metadata import EntryPoint
from typing import Any

import pytest
import trio

from harness.patience import TEST_TIMEOUT_S
from harness.sites import Page, open_site, redirect, reply
from swarm.apps.crawler.executors.crawl import Crawl
from swarm.apps.crawler.executors.fetch import Fetch
from swarm.apps.crawler.executors.scrape import Scrape
from swarm.apps.crawler.web.fetcher import FetchSettings, open_fetcher
from swarm.apps.crawler.worker.application import Crawler
from swarm.content.manifest import ContentRef, Manifest, UrlOutcome, decode_manifest, encode_manifest
from swarm.executors.base import Capture, Execution, Executor, TaskDeferred, TaskFailed, Tools
from swarm.executors.noop import Noop
from swarm.executors.registry import Executors, load_executors
from swarm.model import is_retryable
from swarm.wire import RobotsAnswer, TaskBody

ALICE = "0x71C7656EC7ab88b098defB751B7401B5f6d8976F"
TASK_ID = "0192d3a0-0000-7000-8000-000000000001"
LIMIT_S = TEST_TIMEOUT_S


class Store:
    """An in-memory content store with fake CIDs."""

    def __init__(self) -> None:
        self.contents: dict[str, bytes] = {}

    async def put(self, content: bytes) -> ContentRef:
        cid = "bafk" + hashlib.sha256(content).hexdigest()[:56]
        self.contents[cid] = content
        return ContentRef(cid=cid, size_bytes=len(content))

    def read(self, ref: ContentRef | None) -> bytes:
        assert ref is not None
        assert len(self.contents[ref.cid]) == ref.size_bytes
        return self.contents[ref.cid]

    def records(self, ref: ContentRef | None) -> list[dict[str, Any]]:
        return [json.loads(line) for line in self.read(ref).splitlines()]


def task(kind: str, *urls: str, spec: Mapping[str, Any] | None = None) -> TaskBody:
    return TaskBody(id=TASK_ID, job=TASK_ID, kind=kind, urls=urls, spec=dict(spec or {}))


async def run(
    executor: Executor, pages: Mapping[str, Page], paths: list[str], spec: Mapping[str, Any] | None = None
) -> tuple[Execution, Store, list[str]]:
    """Run a task against a test server. Return the execution, the store and the requested paths."""
    store = Store()
    with open_site(pages) as site:
        async with open_fetcher(FetchSettings(allow_private=True), robots=no_rules, worker=ALICE) as fetcher:
            tools = Tools(fetch=fetcher.get, store=store.put, worker=ALICE)
            with trio.fail_after(TEST_TIMEOUT_S):
                urls = [site.url + path for path in paths]
                execution = await executor.run(task("any", *urls, spec=spec), tools)
        return execution, store, site.paths


async def expect_failure(
    executor: Executor, pages: Mapping[str, Page], paths: list[str], spec: Mapping[str, Any] | None = None
) -> TaskFailed:
    with pytest.raises(TaskFailed) as failed:
        await run(executor, pages, paths, spec)
    return failed.value


async def no_rules(origin: str) -> RobotsAnswer:
    return RobotsAnswer(origin=origin, rules="", fresh_s=3600)


async def no_fetch(url: str) -> Capture:
    raise AssertionError("the network was touched")


def offline(store: Store | None = None) -> Tools:
    return Tools(fetch=no_fetch, store=(store or Store()).put, worker=ALICE)


def page(body: str, **headers: str) -> bytes:
    return reply(body.encode(), headers={"Content-Type": "text/html; charset=utf-8"} | headers)


ITEM = page('<h1>A thing</h1><p class="price">€ 9.50</p><ul><li>red</li><li>blue</li></ul>')

# ── fetch ─────────────────────────────────────────────────────────────────────────────────────────────────────────


async def test_fetch_stores_body_and_metadata() -> None:
    execution, store, _ = await run(Fetch(), {"/a": redirect("/b"), "/b": ITEM}, ["/a"])

    (outcome,) = execution.outcomes
    assert outcome.reason is None
    assert outcome.status == 200
    assert outcome.url.endswith("/a")
    assert outcome.final_url is not None
    assert outcome.final_url.endswith("/b")
    assert outcome.headers == {"content-type": "text/html; charset=utf-8"}
    assert [response.head.split()[1] for response in outcome.answers] == ["302", "200"]
    assert b"A thing" in store.read(outcome.body)
    assert outcome.records is None


@pytest.mark.parametrize(("status", "reason"), [(401, "http_4xx"), (404, "http_4xx"), (500, "http_5xx")])
async def test_fetch_fails_on_an_error_status(status: int, reason: str) -> None:
    assert (await expect_failure(Fetch(), {"/": reply(b"no", status)}, ["/"])).reason == reason


async def test_stored_fetch_task_may_have_null_for_its_statuses() -> None:
    execution, _, _ = await run(
        Fetch(), {"/": reply(b"tea"), "/gone": reply(b"no", 404)}, ["/", "/gone"], {"ok_status": None}
    )

    assert [outcome.reason for outcome in execution.outcomes] == [None, "http_4xx"]


@pytest.mark.parametrize("status", [201, 404, 410, 500, 503])
async def test_fetch_accepts_the_error_statuses_of_its_spec(status: int) -> None:
    spec = {"ok_status": [status]} if status >= 400 else {}
    execution, store, _ = await run(Fetch(), {"/": reply(b"as it is", status)}, ["/"], spec)

    assert (execution.outcomes[0].status, execution.outcomes[0].reason) == (status, None)
    assert store.read(execution.outcomes[0].body) == b"as it is"


async def test_fetch_treats_403_as_a_block_unless_in_ok_status() -> None:
    pages = {"/": reply(b"no", 403, {"Retry-After": "30"})}

    failure = await expect_failure(Fetch(), pages, ["/"])
    assert (failure.reason, failure.retry_after_s) == ("blocked", 30)
    execution, _, _ = await run(Fetch(), pages, ["/"], {"ok_status": [200, 403]})
    assert execution.outcomes[0].status == 403


async def test_fetch_rejects_a_redirect_to_a_login_form() -> None:
    pages = {"/orders": redirect("/login"), "/login": page("<form><input name=user><input type=password></form>")}

    assert (await expect_failure(Fetch(), pages, ["/orders"])).reason == "login_required"
    execution, store, _ = await run(Fetch(), pages, ["/login"])
    assert b"password" in store.read(execution.outcomes[0].body)


async def test_fetch_retries_a_page_that_is_cut_off() -> None:
    cut = b"HTTP/1.1 200 OK\r\nContent-Type: text/html\r\nConnection: close\r\n\r\n<html><p>12"

    failure = await expect_failure(Fetch(), {"/": page("<html>Shop</html>"), "/tea": cut}, ["/tea"])

    assert (failure.reason, failure.retryable) == ("truncated_html", True)


async def test_fetch_never_accepts_429_or_challenge() -> None:
    for response in (reply(status=429), reply(status=403, headers={"cf-mitigated": "challenge"})):
        failure = await expect_failure(Fetch(), {"/": response}, ["/"], {"ok_status": [403, 429]})
        assert failure.reason == "blocked"


# ── HTTP statuses ───── ───────────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.parametrize(
    ("status", "reason", "retryable"),
    [
        (400, "http_4xx", False),
        (401, "http_4xx", False),
        (403, "blocked", True),
        (404, "http_4xx", False),
        (408, "http_408", True),
        (410, "http_4xx", False),
        (429, "blocked", True),
        (500, "http_5xx", True),
        (503, "http_5xx", True),
        (304, "unexpected_status", False),
    ],
)
async def test_scrape_fails_with_the_reason_of_the_status(status: int, reason: str, retryable: bool) -> None:
    response = reply(status=status, headers={"Retry-After": "7"})
    failure = await expect_failure(Scrape(), {"/": response}, ["/"], {"extract": {"a": "h1::text"}})

    assert failure.reason == reason
    assert failure.retry_after_s == (7 if reason in ("blocked", "http_5xx") else None)
    assert is_retryable(failure.reason, failure.retryable) is retryable


async def test_a_403_without_retry_after_fails_only_that_page() -> None:
    execution, _, _ = await run(Fetch(), {"/members": reply(status=403), "/item": ITEM}, ["/members", "/item"], {})

    assert [outcome.reason for outcome in execution.outcomes] == ["forbidden", None]


# ── scrape ────────────────────────────────────────────────────────────────────────────────────────────────────────


async def test_scrape_stores_a_record_beside_its_page() -> None:
    spec = {"extract": {"title": "h1::text", "price": ".price::text", "none": ".none::text"}}
    execution, store, _ = await run(Scrape(), {"/": ITEM}, ["/"], spec)

    (outcome,) = execution.outcomes
    assert store.records(outcome.records) == [{"title": "A thing", "price": "€ 9.50", "none": None}]
    assert outcome.record_count == 1
    assert b"<h1>" in store.read(outcome.body)


async def test_scrape_makes_a_record_of_each_element() -> None:
    execution, store, _ = await run(Scrape(), {"/": ITEM}, ["/"], {"extract": {"colour": "::text"}, "each": "li"})

    assert store.records(execution.outcomes[0].records) == [{"colour": "red"}, {"colour": "blue"}]
    assert execution.outcomes[0].record_count == 2


async def test_scrape_of_the_same_page_gives_the_same_bytes() -> None:
    spec = {"extract": {"title": "h1::text", "price": "//p[@class='price']/text()"}}
    results = []
    for _ in range(2):
        execution, store, _ = await run(Scrape(), {"/": ITEM}, ["/"], spec)
        results.append(store.read(execution.outcomes[0].records))

    assert results[0] == results[1]
    assert results[0] == '{"title":"A thing","price":"€ 9.50"}\n'.encode()


async def test_missing_required_field_fails_permanently() -> None:
    spec = {"extract": {"title": "h1::text", "sku": ".sku::text"}, "require": ["title", "sku"]}
    failure = await expect_failure(Scrape(), {"/": ITEM}, ["/"], spec)

    assert (failure.reason, failure.detail) == ("selector_missing", "nothing found for sku")
    assert not is_retryable(failure.reason)


async def test_required_field_is_missing_if_no_row_matches() -> None:
    spec = {"extract": {"colour": "::text"}, "each": "li.none", "require": ["colour"]}

    assert (await expect_failure(Scrape(), {"/": ITEM}, ["/"], spec)).reason == "selector_missing"


async def test_ok_status_allows_other_statuses() -> None:
    response = reply(b"<h1>Gone</h1>", 410)
    execution, store, _ = await run(
        Scrape(), {"/": response}, ["/"], {"extract": {"title": "h1::text"}, "ok_status": [200, 410]}
    )

    assert store.records(execution.outcomes[0].records) == [{"title": "Gone"}]


# ── several URLs ──────────────────────────────────────────────────────────────────────────────────────────────────

TITLE = {"extract": {"title": "h1::text"}}


async def test_task_completes_if_any_url_succeeds() -> None:
    pages = {"/good": ITEM, "/bad": reply(b"oops", 500)}
    execution, _, _ = await run(Scrape(), pages, ["/gone", "/good", "/bad"], TITLE)

    assert [(outcome.status, outcome.reason) for outcome in execution.outcomes] == [
        (404, "http_4xx"),
        (200, None),
        (500, "http_5xx"),
    ]
    assert [outcome.records is not None for outcome in execution.outcomes] == [False, True, False]


async def test_task_fails_with_first_reason_if_all_urls_fail() -> None:
    failure = await expect_failure(Scrape(), {"/bad": reply(status=500)}, ["/gone", "/bad"], TITLE)

    assert failure.reason == "http_4xx"


async def test_remaining_urls_are_skipped_after_a_block() -> None:
    pages = {"/1": ITEM, "/2": reply(status=429), "/3": ITEM}
    execution, _, paths = await run(Scrape(), pages, ["/1", "/2", "/3"], TITLE)

    assert paths == ["/1", "/2"]
    assert [outcome.reason for outcome in execution.outcomes] == [None, "blocked", "blocked"]


async def test_deferral_before_any_success_defers_the_task() -> None:
    async def deferring(url: str) -> Capture:
        raise TaskDeferred("robots.txt answers 503", retry_after_s=60)

    tools = Tools(fetch=deferring, store=Store().put, worker=ALICE)
    with pytest.raises(TaskDeferred):
        await Fetch().run(task("fetch", "http://shop.example/"), tools)


async def test_deferral_after_a_success_fails_only_that_url() -> None:
    async def second_deferred(url: str) -> Capture:
        if url.endswith("2"):
            raise TaskDeferred("robots.txt answers 503", retry_after_s=60)
        return Capture(url=url, final_url=url, status=200, headers={}, body=b"x", charset=None, took_s=0.1)

    tools = Tools(fetch=second_deferred, store=Store().put, worker=ALICE)
    execution = await Fetch().run(task("fetch", "http://shop.example/1", "http://shop.example/2"), tools)

    assert [outcome.reason for outcome in execution.outcomes] == [None, "robots"]


async def test_a_manifest_of_a_hundred_urls_can_be_written_and_read() -> None:
    paths = [f"/{number}" for number in range(100)]
    execution, _, _ = await run(Fetch(), dict.fromkeys(paths, reply(b"tea")), paths)
    manifest = Manifest(task=TASK_ID, worker=ALICE, kind="fetch", outcomes=execution.outcomes)

    assert decode_manifest(encode_manifest(manifest)) == manifest


# ── specs ─────────────────────────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.parametrize(
    ("executor", "spec", "named"),
    [
        (Fetch(), {"ok_statuses": [200]}, "ok_statuses"),
        (Fetch(), {"ok_status": "200"}, "ok_status"),
        (Fetch(), {"ok_status": [99]}, "ok_status"),
        (Fetch(), {"ok_status": []}, "ok_status"),
        (Scrape(), {}, "extract"),
        (Scrape(), {"extract": {}}, "extract"),
        (Scrape(), {"extract": {"a": 1}}, "extract"),
        (Scrape(), {"extract": {"a": "h1"}, "each": ""}, "each"),
        (Scrape(), {"extract": {"a": "h1"}, "require": ["b"]}, "b"),
        (Scrape(), {"extract": {"a": "h1[["}}, "a"),
        (Scrape(), {"extract": {"a": "//h1["}}, "a"),
        (Scrape(), {"extract": {"a": "h1"}, "each": "li["}, "each"),
        (Noop(), {"sleep": 1}, "sleep"),
        (Noop(), {"sleep_s": -1}, "sleep_s"),
        (Noop(), {"fail": "Not A Reason"}, "fail"),
        (Noop(), {"size": 10**12}, "size"),
    ],
)
async def test_invalid_spec_fails_permanently_and_names_the_field(
    executor: Executor, spec: dict[str, Any], named: str
) -> None:
    with pytest.raises(TaskFailed) as failed:
        await executor.run(task("any", "http://shop.example/", spec=spec), offline())

    assert failed.value.reason == "bad_spec"
    assert named in failed.value.detail
    assert not is_retryable(failed.value.reason)


# ── noop ──────────────────────────────────────────────────────────────────────────────────────────────────────────


async def test_noop_gives_an_outcome_for_each_url_and_touches_no_network() -> None:
    execution = await Noop().run(task("noop", "http://a.example/1", "http://a.example/2"), offline())

    assert execution.outcomes == (UrlOutcome(url="http://a.example/1"), UrlOutcome(url="http://a.example/2"))


async def test_noop_sleeps(autojump_clock: trio.testing.MockClock) -> None:
    started_at = trio.current_time()
    await Noop().run(task("noop", "http://a.example/", spec={"sleep_s": 30}), offline())

    assert trio.current_time() - started_at == pytest.approx(30)


async def test_noop_fails_with_the_given_reason() -> None:
    with pytest.raises(TaskFailed) as failed:
        await Noop().run(task("noop", "http://a.example/", spec={"fail": "timeout"}), offline())

    assert failed.value.reason == "timeout"


async def test_noop_content_is_deterministic() -> None:
    store = Store()
    runs = [
        await Noop().run(task("noop", "http://a.example/", "http://a.example/2", spec={"size": 1000}), offline(store))
        for _ in range(2)
    ]

    assert runs[0] == runs[1]
    assert len(store.contents) == 2
    assert all(len(content) == 1000 for content in store.contents.values())


# ── registry ──────────────────────────────────────────────────────────────────────────────────────────────────────


class Echo:
    version = "7"

    async def run(self, task: TaskBody, tools: Tools) -> Execution:
        return Execution(outcomes=tuple(UrlOutcome(url=url) for url in task.urls))


class Nameless:
    version = ""


def plugin(kind: str, name: str, module: str = __name__) -> EntryPoint:
    return EntryPoint(kind, f"{module}:{name}", "swarm.executors")


def load_with_crawler(*extra: dict[str, Executor], **options: object) -> Executors:
    executors = load_executors(*extra, **options)
    executors.add_built_in(Crawler().executors)
    return executors


def test_built_in_kinds_have_versions() -> None:
    versions = load_with_crawler().kinds()

    assert versions.keys() >= {"fetch", "scrape", "noop"}
    assert all(versions.values())


def test_the_built_in_kinds_need_no_installed_distribution() -> None:
    assert set(load_with_crawler(plugins=[])) == {"crawl-page", "exchange", "fetch", "noop", "scrape"}


def test_a_plugin_adds_a_kind() -> None:
    executors = load_with_crawler(plugins=[plugin("echo", "Echo")])

    assert executors.kinds()["echo"] == "7"
    assert isinstance(executors["echo"], Echo)
    assert executors["echo"] is executors["echo"]


def test_explicit_executor_overrides_built_in() -> None:
    custom = Echo()
    executors = load_with_crawler({"fetch": custom, "crawl": custom}, plugins=[])

    assert executors["fetch"] is custom
    assert executors.kinds()["crawl"] == "7"


@pytest.mark.parametrize(
    "broken",
    [
        plugin("broken", "Echo", "no_such_module"),
        plugin("broken", "no_such_class"),
        plugin("broken", "Nameless"),
        plugin("broken", "LIMIT_S"),
        plugin("Not A Kind", "Echo"),
    ],
)
def test_broken_plugin_is_skipped(broken: EntryPoint) -> None:
    executors = load_with_crawler(plugins=[broken, plugin("echo", "Echo")])

    assert set(executors.kinds()) == {"crawl-page", "echo", "exchange", "fetch", "noop", "scrape"}
    assert executors.get("broken") is None
    assert set(executors) == {"crawl-page", "echo", "exchange", "fetch", "noop", "scrape"}


def test_a_plugin_cannot_take_the_name_of_a_built_in_kind() -> None:
    executors = load_with_crawler(plugins=[plugin("fetch", "Echo")])

    assert isinstance(executors["fetch"], Fetch)


def test_an_unknown_kind_is_a_key_error() -> None:
    with pytest.raises(KeyError):
        load_with_crawler(plugins=[])["teleport"]


@pytest.mark.slow
def test_no_parser_is_loaded_until_something_is_scraped() -> None:
    import subprocess
    import sys

    code = "import sys, swarm.apps.crawler.worker.application as a; a.Crawler(); print('parsel' in sys.modules)"
    result = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, check=True, timeout=TEST_TIMEOUT_S
    )

    assert result.stdout.strip() == "False"


# ── crawl-page ────────────────────────────────────────────────────────────────────────────────────────────────────

FIELDS = {"title": "h1::text", "price": ".price::text"}


@pytest.mark.parametrize(
    ("spec", "reason", "failure"),
    [({}, "http_5xx", "http_5xx"), ({}, "unreachable", "connect"), ({"depth": 1}, "timeout", None)],
)
async def test_unavailable_robots_txt_counts_as_attempt_for_start_page(
    spec: dict[str, Any], reason: str, failure: str | None
) -> None:
    async def deferring(url: str) -> Capture:
        raise TaskDeferred("robots.txt can't be read", retry_after_s=60, site_held=True, reason=reason)

    tools = Tools(fetch=deferring, store=Store().put, worker=ALICE)
    with pytest.raises(TaskFailed if failure else TaskDeferred) as raised:
        await Crawl().run(task("crawl-page", "http://shop.example/", spec=spec), tools)
    assert getattr(raised.value, "reason", None) == (failure or reason)


async def test_crawled_page_yields_records_and_links() -> None:
    pages = {"/": page('<h1>A thing</h1><p class="price">9</p><a href="/b">b</a>')}

    execution, store, _ = await run(Crawl(), pages, ["/"], {"extract": FIELDS, "require": ["price"]})

    (outcome,) = execution.outcomes
    assert store.records(outcome.records) == [{"title": "A thing", "price": "9"}]
    assert [link.rsplit("/", 1)[1] for link in json.loads(store.read(outcome.links))["links"]] == ["b"]


@pytest.mark.parametrize("spec", [{"extract": {"price": ".price"}}, {"extract": FIELDS, "require": ["price"]}])
async def test_navigation_page_yields_no_row(spec: dict[str, Any]) -> None:
    execution, store, _ = await run(Crawl(), {"/": page('<h1>List</h1><a href="/b">b</a>')}, ["/"], spec)

    (outcome,) = execution.outcomes
    assert (outcome.records, outcome.record_count, outcome.reason) == (None, 0, None)
    assert json.loads(store.read(outcome.links))["links"]


async def test_start_page_includes_sitemap_links() -> None:
    sitemap = reply(b"<urlset><url><loc>/listed</loc></url></urlset>", headers={"Content-Type": "text/xml"})
    pages = {"/": page("<h1>Start</h1>"), "/sitemap.xml": sitemap}

    execution, store, _ = await run(Crawl(), pages, ["/"], {"sitemaps": True})
    (outcome,) = execution.outcomes
    assert json.loads(store.read(outcome.links))["links"] == [f"{outcome.url}listed"]

    without, store, _ = await run(Crawl(), {"/": page("<h1>Start</h1>")}, ["/"], {"sitemaps": True})
    assert "links" not in json.loads(store.read(without.outcomes[0].links))


async def test_a_default_sitemap_of_another_host_gets_its_own_task() -> None:
    body = b"<urlset><url><loc>http://a.example/listed</loc></url></urlset>"
    pages = {"/": page("<h1>Start</h1>"), "/sitemap.xml": reply(body, headers={"Content-Type": "text/xml"})}

    execution, store, _ = await run(Crawl(), pages, ["/"], {"sitemaps": True})

    (outcome,) = execution.outcomes
    assert json.loads(store.read(outcome.links))["sitemaps"] == [f"{outcome.url}sitemap.xml"]


async def test_binary_response_is_stored_without_links() -> None:
    picture = reply(b"\x89PNG<a href='/b'>", headers={"Content-Type": "image/png"})

    execution, store, _ = await run(Crawl(), {"/": picture}, ["/"], {})

    assert execution.outcomes[0].links is None
    assert store.read(execution.outcomes[0].body).startswith(b"\x89PNG")


@pytest.mark.parametrize(
    "paging",
    [
        '"next": "/list?page=2&per=5"',
        '"next_page_url": "http://a.example/list?page=2&per=5"',
        '"_links": {"self": {"href": "/list"}, "next": {"href": "?page=2&per=5"}}',
        '"meta": {"paging": {"next": "/list?page=2&per=5", "next_token": "/x"}}',
    ],
)
async def test_json_response_links_only_to_next_page(paging: str) -> None:
    body = f'{{"items": [{{"n": 1, "next": "/other"}}], "url": "/other", {paging}}}'.encode()
    response = reply(body, headers={"Content-Type": "application/json"})

    execution, store, _ = await run(
        Crawl(), {"/list": response}, ["/list"], {"each": "json:items", "extract": {"n": "json:n"}}
    )

    (link,) = json.loads(store.read(execution.outcomes[0].links))["links"]
    assert link.endswith("/list?page=2&per=5")


async def test_link_header_gives_next_page() -> None:
    header = '<http://a.example/teas?page=1>; rel="prev", <http://a.example/teas?page=3>; rel="next"'
    response = reply(b'[{"n": 1}]', headers={"Content-Type": "application/json", "Link": header})

    execution, store, _ = await run(
        Crawl(), {"/teas": response}, ["/teas"], {"each": "json:@", "extract": {"n": "json:n"}}
    )

    assert json.loads(store.read(execution.outcomes[0].links))["links"] == ["http://a.example/teas?page=3"]


async def test_json_response_is_not_parsed_as_html() -> None:
    response = reply(b'{"text": "<a href=/b>b</a><h1>no</h1>", "n": 1}', headers={"Content-Type": "application/json"})
    as_json, store, _ = await run(Crawl(), {"/": response}, ["/"], {"extract": {"n": "json:n"}})
    as_html, _, _ = await run(Crawl(), {"/": response}, ["/"], {"extract": {"n": "h1::text"}})

    assert store.records(as_json.outcomes[0].records) == [{"n": 1}]
    assert "links" not in json.loads(store.read(as_json.outcomes[0].links))
    assert as_html.outcomes[0].record_count == 0
