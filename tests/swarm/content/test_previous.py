"""Change detection for pages of a previous crawl."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest
import trio

from harness.patience import TEST_TIMEOUT_S
from harness.sites import ReceivedRequest, Site, open_site, redirect, reply
from swarm.apps.crawler.executors.crawl import Crawl
from swarm.apps.crawler.web.fetcher import FetchSettings, open_fetcher
from swarm.content.manifest import UrlOutcome
from swarm.content.outlinks import Outlinks
from swarm.content.previous import PreviousPage
from swarm.executors.base import TaskFailed, Tools
from tests.swarm.apps.crawler.executors.test_executors import ALICE, Store, no_rules, task

SPEC = {"extract": {"price": ".price::text"}, "require": ["price"]}


class Product:
    """A mutable product page that supports ETags."""

    def __init__(self) -> None:
        self.price: str | None = "1"
        self.note = ""
        self.status = 200

    def page(self, request: ReceivedRequest) -> bytes:
        version = f'"{self.price}"'
        if self.status == 200 and request.headers.get("if-none-match") == version:
            return reply(status=304, headers={"ETag": version})
        markup = f'<p class="price">{self.price}</p>' if self.price else "<p>sold out</p>"
        headers = {"Content-Type": "text/html", "ETag": version}
        return reply(f"<h1>Tea</h1>{markup}{self.note}".encode(), self.status, headers)


async def crawl(site: Site, store: Store, earlier: UrlOutcome | None, **state: Any) -> UrlOutcome:
    """Crawl the page, given its previous outcome, if any."""
    previous = msgspec.to_builtins(PreviousPage(outcome=earlier, **state))
    async with open_fetcher(FetchSettings(allow_private=True), robots=no_rules, worker=ALICE) as fetcher:
        tools = Tools(fetch=fetcher.get, refetch=fetcher.get, store=store.put, worker=ALICE)
        granted = msgspec.structs.replace(task("crawl-page", f"{site.url}/tea", spec=SPEC), earlier=previous)
        with trio.fail_after(TEST_TIMEOUT_S):
            (outcome,) = (await Crawl().run(granted, tools)).outcomes
    return outcome


async def test_a_page_is_new_then_unchanged_then_changed_then_gone() -> None:
    product, store = Product(), Store()
    with open_site({"/tea": product.page}) as site:
        first = await crawl(site, store, None)
        stored = len(store.contents)
        second = await crawl(site, store, first)
        assert len(store.contents) == stored
        product.price = "2"
        third = await crawl(site, store, second)
        product.status = 410
        fourth = await crawl(site, store, third)

    assert [outcome.change for outcome in (first, second, third, fourth)] == ["new", "unchanged", "changed", "gone"]
    assert (second.body, second.records, second.links) == (first.body, first.records, first.links)
    assert second.status == 200
    assert set(second.taken_over) == {ref.cid for ref in (first.body, first.records, first.links) if ref}
    assert store.records(third.records) == [{"price": "2"}]
    assert third.taken_over == ()
    assert (fourth.records, fourth.status, fourth.body) == (third.records, 410, None)


async def test_page_that_lost_its_rows_is_gone() -> None:
    product, store = Product(), Store()
    with open_site({"/tea": product.page}) as site:
        first = await crawl(site, store, None)
        product.price = None
        second = await crawl(site, store, first)

    assert second.change == "gone"
    assert second.records == first.records
    assert second.body != first.body


async def test_request_is_unconditional_if_rows_cannot_be_reused() -> None:
    product, store = Product(), Store()
    with open_site({"/tea": product.page}) as site:
        first = await crawl(site, store, None)
        other_fields = await crawl(site, store, first, is_alike=False)
        deleted = await crawl(site, store, first, is_here=False)
        product.note = "for Ann"
        other_cookies = await crawl(site, store, first, is_asked_alike=False)

        assert [request.headers.get("if-none-match") for request in site.requests] == [None] * 4
    assert other_fields.change == deleted.change == other_cookies.change == "unchanged"
    assert other_fields.taken_over == deleted.taken_over == other_cookies.taken_over == ()
    assert other_cookies.body != first.body


async def test_etag_is_sent_only_to_its_own_url() -> None:
    product, store = Product(), Store()
    with open_site({"/tea": redirect("/teas/1"), "/teas/1": product.page}) as site:
        first = await crawl(site, store, None)
        second = await crawl(site, store, first)

        assert [request.headers.get("if-none-match") for request in site.requests] == [None, None, None, '"1"']
    assert second.change == "unchanged"
    assert second.final_url == f"{site.url}/teas/1"


async def test_page_that_now_redirects_is_gone() -> None:
    product, store = Product(), Store()
    with open_site({"/tea": product.page}) as site:
        first = await crawl(site, store, None)
    other = reply(b'<p class="price">from 2</p>', headers={"Content-Type": "text/html"})
    with open_site({"/tea": redirect("/teas"), "/teas": other}) as site:
        moved = msgspec.structs.replace(first, url=f"{site.url}/tea", final_url=f"{site.url}/tea")
        second = await crawl(site, store, moved)

        assert second.change == "gone"
        assert second.records == first.records
        assert msgspec.json.decode(store.read(second.links), type=Outlinks) == Outlinks(links=(f"{site.url}/teas",))


async def test_404_for_a_new_page_fails() -> None:
    product, store = Product(), Store()
    product.status = 404
    with open_site({"/tea": product.page}) as site, pytest.raises(TaskFailed, match="404"):
        await crawl(site, store, None)
