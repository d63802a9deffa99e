"""Incremental crawls follow an item when another of its URLs gets the rows."""

import json
import random
import sqlite3
from contextlib import closing

import pytest

from harness.kind_sites import WORDS
from harness.preloaded import run as run_command
from rendezvous.apps.crawler.links import LINK_BATCH_SIZE
from swarm.apps.crawler.outputs.saving import default_rows, save
from swarm.apps.crawler.outputs.target import read_target
from swarm.cli.results.export import write_job
from tests.conformance.test_crawl_cases import crawl, html, site, swarm
from tests.seeds import list_seeds

__all__ = ["crawl", "site", "swarm"]

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("crawl-cases")]


class Shop:
    """A site whose URLs are fetched in a given order, and a table that gets only the changes of each crawl."""

    def __init__(self, client, site, crawl, table):
        self.client, self.site, self.crawl, self.table = client, site, crawl, table
        self.job = None
        self.has_canonical = True
        self.footer = ""

    def publish(self, *stages):
        """Serve the pages of each stage, given as ``{"route/item": price}``, and link to the next stage from them."""
        self.site.pages.clear()
        links = []
        for stage in reversed(stages):
            for path, price in stage.items():
                route, item = path.split("/")
                frame = f'<link rel=canonical href="/p?id={item}"><nav>{route}</nav>' if self.has_canonical else ""
                anchors = "".join(f'<a href="{link}"></a>' for link in links) + self.footer
                if price is not None:
                    self.site.pages[f"/{path}"] = html(f"{frame}<h1>{item}</h1><b>{item} {price}</b>{anchors}")
            later = links if None in stage.values() else []
            links = [*(f"/{path}" for path in stage), *later]
        self.site.page("/", *links)

    def update(self, *stages):
        """Crawl the site, check the table against a full export, and return the changes."""
        self.publish(*stages)
        self.job = self.crawl(selector="b::text", since="last", disabled_guards=("traps",)).job
        write_job(self.client, self.job, read_target(str(self.table)), None, changed=True)
        rows = [row for result in self.client.results(self.job) for row in default_rows(result)]
        with closing(sqlite3.connect(self.table)) as database:
            stored = database.execute("SELECT _url, t FROM pages WHERE _change <> 'gone'").fetchall()
        assert sorted(stored) == sorted((row["_url"], row["t"]) for row in rows if row["_change"] != "gone")
        return sorted((row["_url"].split("/", 3)[3], row["t"], row["_change"]) for row in rows)


@pytest.fixture
def shop(swarm, site, crawl, tmp_path):
    return Shop(swarm[1], site, crawl, tmp_path / "rows.sqlite")


@pytest.mark.parametrize("has_canonical", [True, False])
def test_a_table_keeps_a_row_whose_url_switches(shop, has_canonical):
    shop.has_canonical = has_canonical
    assert shop.update({"a/tea": 9}, {"b/tea": 9}) == [("a/tea", "tea 9", "new")]
    assert shop.update({"b/tea": 9}, {"a/tea": 9}) == [("b/tea", "tea 9", "unchanged")]
    assert shop.update({"a/tea": 8}, {"b/tea": 8}) == [("a/tea", "tea 8", "changed")]


@pytest.mark.parametrize(
    ("stages", "expected"),
    [
        ([{"b/tea": 9}], ("b/tea", "tea 9", "unchanged")),
        ([{"a/tea": None}, {"b/tea": 9}], ("b/tea", "tea 9", "unchanged")),
        ([{"b/tea": 8}], ("b/tea", "tea 8", "changed")),
        ([{"c/tea": 9}], ("c/tea", "tea 9", "unchanged")),
        ([{"b/tea": None}], ("a/tea", "tea 9", "gone")),
    ],
)
def test_an_item_is_gone_only_with_its_last_url(shop, stages, expected):
    shop.update({"a/tea": 9, "a/jug": 5}, {"b/tea": 9})

    assert shop.update({"a/jug": 5}, *stages) == [("a/jug", "jug 5", "unchanged"), expected]


@pytest.mark.parametrize("has_canonical", [True, False])
def test_a_new_url_of_a_known_page_is_not_new(shop, has_canonical):
    shop.has_canonical = has_canonical
    shop.update({"a/tea": 9})

    assert shop.update({"b/tea": 9}, {"a/tea": 9}) == [("b/tea", "tea 9", "unchanged")]


def test_a_page_with_more_links_than_a_batch_is_followed_too(shop):
    shop.footer = "".join(f'<a href="http://127.0.0.2/{n}"></a>' for n in range(LINK_BATCH_SIZE + 1))
    shop.update({"a/tea": 9}, {"b/tea": 9})

    assert shop.update({"b/tea": 9}) == [("b/tea", "tea 9", "unchanged")]


def test_a_renamed_page_without_a_canonical_url_is_gone_and_new(shop):
    shop.has_canonical = False
    shop.update({"a/tea": 9})

    assert shop.update({"b/tea": 9}) == [("a/tea", "tea 9", "gone"), ("b/tea", "tea 9", "new")]


def test_a_duplicate_that_now_differs_from_its_original_is_new(shop):
    shop.update({"a/tea": 9}, {"b/tea": 9})

    assert shop.update({"a/tea": 8}, {"b/tea": 9}) == [("a/tea", "tea 8", "changed"), ("b/tea", "tea 9", "new")]


def test_archives_and_resumed_exports_report_the_same_changes(swarm, shop, tmp_path):
    shop.update({"a/tea": 9, "a/jug": 5}, {"b/tea": 9})
    shop.update({"b/jug": 5, "b/tea": 9}, {"a/jug": 5})
    output, archive = tmp_path / "rows.jsonl", tmp_path / "job.car"

    def interrupt(result):
        if result.urls[0].endswith("/a/tea"):
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        save(shop.client, shop.job, str(output), each=interrupt)
    save(shop.client, shop.job, str(output))
    save(shop.client, shop.job, str(archive))

    for text in (output.read_text(), run_command("swarm", "results", str(archive)).stdout):
        rows = map(json.loads, text.splitlines())
        assert sorted((row["t"], row["_change"]) for row in rows) == [("jug 5", "unchanged"), ("tea 9", "unchanged")]


@pytest.mark.parametrize("seed", list_seeds(2))
def test_a_table_of_changes_always_equals_a_full_export(shop, seed):
    rng = random.Random(seed)
    for _ in range(5):
        paths = [f"{route}/{item}" for item in WORDS[:4] for route in rng.sample("abc", rng.randint(0, 3))]
        pages = [(path, rng.choice((9, 9, 9, 8))) for path in rng.sample(paths, len(paths))]
        shop.update({"a/home": 1}, dict(pages[::2]), dict(pages[1::2]))
