"""A complete crawl managed through the dashboard, with a real worker."""

from __future__ import annotations

import csv
import re
import threading
from collections.abc import Iterator
from pathlib import Path

import attrs
import pytest
from playwright.sync_api import Browser, Page, expect

from harness.patience import TEST_TIMEOUT_S
from harness.scene import Scene
from harness.sites import ReceivedRequest, Site, open_site, reply
from tests.rendezvous.dashboard.conftest import ELEMENT_TIMEOUT_MS, accessibility_problems

pytestmark = pytest.mark.xdist_group("dashboard")

HTML = {"Content-Type": "text/html; charset=utf-8"}
PRODUCTS = 8


@attrs.define
class Shop:
    """A site whose last product is initially missing, and whose first product blocks until released."""

    is_complete: bool = False
    is_open: threading.Event = attrs.field(factory=threading.Event)

    def product(self, request: ReceivedRequest) -> bytes:
        number = int(request.target.rpartition("/")[2])
        if number == 1:
            self.is_open.wait(TEST_TIMEOUT_S)
        if number == PRODUCTS and not self.is_complete:
            return reply(b"gone", status=404, headers=HTML)
        return reply(f"<h1>&lt;b&gt;Tea&lt;/b&gt; {number}</h1><p>=1+{number}</p>".encode(), headers=HTML)

    def pages(self) -> dict[str, object]:
        links = "".join(f"<a href='/product/{number}'>tea</a>" for number in range(1, PRODUCTS + 1))
        products = {f"/product/{number}": self.product for number in range(1, PRODUCTS + 1)}
        return {"/": reply(links.encode(), headers=HTML), **products}


@pytest.fixture(scope="module")
def shop() -> Shop:
    return Shop()


@pytest.fixture(scope="module")
def site(shop: Shop) -> Iterator[Site]:
    with open_site(shop.pages()) as site:  # type: ignore[arg-type]
        yield site


@pytest.fixture
def operator(browser: Browser, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Page]:
    """Start a root and a worker, and log in as the operator."""
    with Scene(tmp_path_factory.mktemp("scene")) as scene:
        root = scene.root("--p2p", "off", "--allow-private", "on", "--host-rate", "0")
        scene.worker(root, "--p2p", "off", "--allow-private", "on", name="alice")
        context = browser.new_context(base_url=root.url, accept_downloads=True)
        context.set_default_timeout(ELEMENT_TIMEOUT_MS)
        page = context.new_page()
        page.goto("/start")
        page.get_by_label("Operator key").fill(root.operator_key)
        page.get_by_role("button", name="Log in").click()
        yield page
        context.close()


def test_crawl_can_be_started_paused_retried_and_downloaded(operator: Page, shop: Shop, site: Site) -> None:
    page = operator
    page.get_by_label("Start URL", exact=True).fill(site.url)
    for number, (name, selector) in enumerate([("title", "h1::text"), ("sum", "p::text")], start=1):
        page.get_by_label(f"Name of field {number}").fill(name)
        page.get_by_label(f"Selector of field {number}").fill(selector)
    page.get_by_label("Preview URL").fill(f"{site.url}/product/3")
    page.get_by_role("button", name="Preview").click()
    expect(page.get_by_role("cell", name="<b>Tea</b> 3")).to_be_visible()

    page.get_by_role("button", name="Start").click()
    expect(page.get_by_text("Crawl started.")).to_be_visible()
    page.get_by_role("link", name="Pause").click()
    page.get_by_label("Reason").fill("the owner called")
    page.get_by_role("button", name="Pause").click()
    expect(page.get_by_text("the owner called")).to_be_visible()
    page.get_by_role("link", name="Resume").click()
    page.get_by_role("button", name="Resume").click()
    shop.is_open.set()

    work_ms = TEST_TIMEOUT_S * 1000
    expect(page.get_by_role("heading", name="finished")).to_be_visible(timeout=work_ms)  # updates live
    expect(page.locator("#verdict")).to_contain_text("No data is known to be missing")  # a broken link
    shop.is_complete = True
    page.get_by_role("row", name="http_4xx").get_by_role("link", name=f"/product/{PRODUCTS}").click()
    expect(page.get_by_role("heading", name="failed")).to_be_visible()
    page.get_by_role("link", name="Retry").click()
    page.get_by_role("button", name="Retry").click()
    expect(page.get_by_role("heading", name="completed")).to_be_visible(timeout=work_ms)
    expect(page.get_by_role("cell", name=f"<b>Tea</b> {PRODUCTS}", exact=True)).to_be_visible()

    task = page.url
    page.get_by_role("link", name="Back to job").click()
    page.get_by_role("link", name="Rows").click()
    expect(page.get_by_role("row", name=re.compile("Tea"))).to_have_count(PRODUCTS)
    with page.expect_download() as download:
        page.get_by_role("link", name="CSV", exact=True).click()
    with Path(download.value.path()).open(newline="") as file:
        rows = list(csv.DictReader(file))
    assert {row["title"] for row in rows} == {f"<b>Tea</b> {number}" for number in range(1, PRODUCTS + 1)}
    assert {row["sum"][:4] for row in rows} == {"'=1+"}

    job = page.url.removesuffix("/rows")
    assert accessibility_problems(page, task, job, f"{job}/rows", "/start") == []

    page.get_by_role("button", name="Log out").click()
    expect(page.get_by_label("Operator key")).to_be_visible()
