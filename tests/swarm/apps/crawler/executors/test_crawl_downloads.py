"""Download limits and skipped response bodies in crawls."""

from __future__ import annotations

from typing import Any

import pytest

from harness.sites import head, open_site, reply
from swarm.apps.crawler.executors.crawl import Crawl
from swarm.apps.crawler.executors.direct import open_direct_fetcher
from swarm.apps.crawler.executors.sitemaps import add_sitemaps
from swarm.apps.crawler.parsing.parser import open_parser
from swarm.apps.crawler.web.fetcher import FetchSettings
from swarm.content.manifest import ContentRef, UrlOutcome
from swarm.content.outlinks import Outlinks
from swarm.executors.base import NegotiatingFetch, TaskFailed, Tools
from swarm.ipfs.cid import raw_cid
from swarm.wire import TaskBody

SELECTORS = {"extract": {"title": "h1::text"}, "depth": 1}


async def store(data: bytes) -> ContentRef:
    return ContentRef(raw_cid(data), len(data))


async def crawl_huge_file(content_type: str, spec: dict[str, Any]) -> UrlOutcome:
    with open_site({"/": head(200, {"Content-Type": content_type, "Content-Length": str(10**9)})}) as site:
        async with open_direct_fetcher(FetchSettings(allow_private=True), role="test") as fetcher:
            tools = Tools(fetch=fetcher.get, download=fetcher.get, store=store, worker="alice")
            task = TaskBody(id="task", job="job", kind="crawl-page", urls=(f"{site.url}/",), spec=spec)
            return (await Crawl().run(task, tools)).outcomes[0]


@pytest.mark.parametrize(
    "content_type", ["application/json", "text/csv", "application/vnd.openxmlformats-officedocument"]
)
async def test_crawl_stops_at_the_headers_of_an_unreadable_type(content_type: str) -> None:
    outcome = await crawl_huge_file(content_type, SELECTORS)
    assert (outcome.status, outcome.body, outcome.record_count) == (200, None, 0)
    assert outcome.headers["content-type"] == content_type


async def test_crawl_that_reads_pdfs_stops_at_the_start_of_another_file() -> None:
    outcome = await crawl_huge_file("application/octet-stream", {"extract": {"text": "body text:"}})
    assert (outcome.status, outcome.body, outcome.record_count) == (200, None, 0)


@pytest.mark.parametrize(
    ("content_type", "spec", "limit_mib"),
    [
        ("application/zip", {}, 16),
        ("application/rss+xml", SELECTORS, 16),
        ("application/octet-stream", {**SELECTORS, "is_sitemap": True}, 52),
    ],
)
async def test_other_bodies_are_downloaded_up_to_their_limit(
    content_type: str, spec: dict[str, Any], limit_mib: int
) -> None:
    with pytest.raises(TaskFailed, match=f"over {limit_mib * 1024**2} bytes"):
        await crawl_huge_file(content_type, spec)


@pytest.mark.slow
async def test_sitemap_may_have_50_mib_unless_the_owner_lowered_the_limit() -> None:
    with open_site({"/": reply(bytes(50 * 1024**2))}) as site:
        async with open_direct_fetcher(FetchSettings(allow_private=True), role="test") as fetcher:
            assert len((await fetcher.get(site.url, is_sitemap=True)).body) == 50 * 1024**2
        async with open_direct_fetcher(FetchSettings(allow_private=True, max_bytes=10**6), role="test") as fetcher:
            with pytest.raises(TaskFailed, match="too_large"):
                await fetcher.get(site.url, is_sitemap=True)


async def test_sitemap_lines_beyond_the_size_limit_of_robots_txt_are_read() -> None:
    robots = b"Sitemap: /first.xml\n" + b"# comment\n" * 60_000 + b"Sitemap: /last.xml"
    with open_site({"/robots.txt": reply(robots)}) as site:
        async with (
            open_direct_fetcher(FetchSettings(allow_private=True), role="test") as fetcher,
            open_parser() as parser,
        ):
            tools = Tools(fetch=fetcher.get, sitemaps=fetcher.sitemaps, store=store, worker="alice")
            found = await add_sitemaps(Outlinks(), f"{site.url}/", tools, parser)

    assert found.sitemaps == (f"{site.url}/first.xml", f"{site.url}/last.xml")


@pytest.mark.parametrize("spec", [{"is_sitemap": True}, {"sitemaps": True, "depth": 0}])
async def test_a_request_for_a_sitemap_does_not_ask_for_html(spec: dict[str, Any]) -> None:
    accepted = []

    def respond(request: Any) -> bytes:
        accepted.append(request.headers["accept"])
        return reply(b"<?xml version='1.0'?><urlset/>", headers={"Content-Type": "application/xml"})

    with open_site({"/": reply(b"<h1>Tea</h1>"), "/sitemap.xml": respond}) as site:
        url = f"{site.url}/sitemap.xml" if "is_sitemap" in spec else f"{site.url}/"
        async with open_direct_fetcher(FetchSettings(allow_private=True), role="test") as fetcher:
            fetch = NegotiatingFetch(fetcher.get)
            tools = Tools(fetch=fetch, refetch=fetch, download=fetch, store=store, worker="alice")
            await Crawl().run(
                TaskBody(id="task", job="job", kind="crawl-page", urls=(url,), spec=SELECTORS | spec), tools
            )

    assert accepted == ["*/*"]
