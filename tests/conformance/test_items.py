"""An item has one row however many URLs it has, and distinct pages keep theirs."""

import csv
import json
import random
import re
import sqlite3
from collections import Counter
from contextlib import closing
from urllib.parse import quote, unquote

import pytest

from harness.kind_sites import MISSING, WORDS, urlset
from harness.preloaded import run as run_command
from swarm.apps.crawler.outputs.saving import default_rows, save
from tests.conformance.test_crawl_cases import crawl, html, site, swarm
from tests.seeds import list_seeds

__all__ = ["crawl", "site", "swarm"]

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("crawl-cases")]

NAMES = [f"{word} kettle" for word in WORDS[:8]]


def canonical(url):
    return f'<link rel=canonical href="{url}">'


def fill_shop(site, routes=("category=1", "brand=2"), names=NAMES):
    """List each product under every route. Nothing links to the canonical URLs."""
    site.pages.clear()
    for number, name in enumerate(names):
        for route in routes:
            head = f"<title>{name}</title>{canonical(f'/product?id={number}')}"
            site.pages[f"/product?id={number}&{route}"] = html(f"{head}<nav>{route}</nav><h1>{name}</h1><b>$9</b>")
    site.page("/", *site.pages)


@pytest.mark.parametrize(("selector", "rows"), [("h1::text", NAMES), ("b::text", ["$9"] * 8)])
def test_urls_with_one_canonical_give_one_row(site, crawl, selector, rows):
    fill_shop(site)

    run = crawl(selector=selector)

    assert sorted(run.rows) == sorted(rows)
    assert "8 duplicate pages dropped" in run.summary
    assert [finding.code for finding in run.report.findings] == ["duplicate"]
    assert len(crawl(selector=selector, disabled_guards=("duplicates",)).rows) == 16


@pytest.mark.parametrize("seed", list_seeds(4))
def test_another_url_for_a_page_never_changes_the_rows(site, crawl, seed):
    rng = random.Random(seed)
    shape = rng.choice(("/p/{n}", "/{word}-kettle", "/index.php?item={word}"))
    links = []
    for number, name in enumerate(NAMES):
        url = shape.format(n=number, word=WORDS[number])
        for section in rng.sample(WORDS, rng.randint(1, 4)):
            links.append(rng.choice((url, f"/{section}{url}", f"{url}{'&' if '?' in url else '?'}from={section}")))
            frame = f"<title>{name} | {section}</title>{canonical(url)}<aside><h3>More in {section}</h3></aside>"
            site.pages[links[-1]] = html(f"{frame}<h1>{name}</h1>")
    site.page("/", *rng.sample(links, len(links)))

    assert sorted(crawl().rows) == sorted(NAMES)


@pytest.mark.parametrize("date", ["{} May 2024", "<a href=/>{} May 2024</a>"])
def test_pages_with_one_canonical_and_their_own_text_keep_their_equal_rows(site, crawl, date):
    for day in range(15):
        text = f"<h1>Hill Farm</h1><p>Readings of {date.format(day + 1)}</p><p>Rain: <b>{day % 3}</b> mm.</p>"
        site.pages[f"/station/7?day={day}" if day else "/station/7"] = html(canonical("/station/7") + text)
    site.page("/", *site.pages)

    run = crawl(selector="b::text")

    assert sorted(run.rows) == sorted("012" * 5)
    assert not run.report.findings


def test_pages_that_differ_in_their_breadcrumbs_are_merged(site, crawl):
    trails = ("<a href=/>Home</a> / <a href=/>Sale</a> /", "<a href=/>Home</a> /", "<ul class=breadcrumb><li>New</ul>")
    for number, trail in enumerate(trails):
        site.pages[f"/p/1?from={number}"] = html(f"{canonical('/p/1')}<div>{trail}</div><h1>Kettle</h1><p>Steel")
    site.page("/", *site.pages)

    assert crawl().rows == ["Kettle"]


def test_a_scripts_pager_is_reported_on_a_page_that_only_links_to_the_items(site, crawl):
    pager = '<div class=pager><a href="#" onclick="load(2)" aria-label=Next>&gt;</a></div><p>Items 1 to 6 of 10 total'
    items = site.items("/p/{}", 20)
    site.pages["/teas"] = html(pager, *items[:6])
    site.pages["/pots"] = html(pager, *items[10:16])
    site.page("/", "/teas", "/pots")

    run = crawl()

    assert (len(run.rows), [gap.code for gap in run.report.gaps]) == (12, ["unpressed_button"])
    assert """--click 'a[aria-label="Next"]'""" in run.report.gaps[0].describe()

    site.xml("/sitemap.xml", urlset(items))
    for run in (crawl(), crawl("/teas")):
        assert (len(run.rows), run.report.findings) == (20, ())


def test_a_button_on_an_item_is_not_a_pager(site, crawl):
    paths = [f"/{name.replace(' ', '-')}" for name in NAMES]
    for path in paths:
        site.pages[path] = html(f"<h1>{path}</h1><button onclick=more()>Load more reviews</button>", *paths)
    site.page("/", paths[0])

    assert not crawl().report.findings


def test_variants_with_other_values_keep_their_rows(site, crawl):
    for size, price in (("s", 9), ("m", 9), ("l", 12)):
        site.pages[f"/p/1?size={size}"] = html(f"{canonical('/p/1')}<h1>Kettle</h1><b>{price}</b>")
    site.page("/", *site.pages)

    assert sorted(crawl(selector="b::text").rows) == ["12", "9"]


@pytest.mark.parametrize(
    ("head", "selector"),
    [
        ("", "h1::text"),
        (canonical("/"), "h1::text"),
        (canonical("/shop/"), "b::text"),
        (canonical("/shop/view.php"), "b::text"),
        (canonical("/p/1") + "<title>{word}</title>", "b::text"),
    ],
)
def test_distinct_pages_keep_their_equal_rows(site, crawl, head, selector):
    for word in WORDS[:3]:
        page = f"{head.format(word=word)}<h1>Gift card</h1><p>{word}</p><b>in stock</b>"
        site.pages[f"/shop/view.php?id={word}"] = html(page)
    site.page("/", *site.pages)

    run = crawl(selector=selector)

    assert len(run.rows) == 3
    assert "(2 repeated)\n    if the repeated rows are the same items, --unique FIELD removes them" in run.summary


@pytest.mark.parametrize(
    ("url", "section", "tag"),
    [
        ("/jobs/{}", "/jobs", "p"),
        ("/jobs?id={}", "/jobs", "h2"),
        ("/jobs?id={}", "/jobs", "p"),
        ("/{}", "/?page=1", "h2"),
    ],
)
def test_items_with_one_name_and_their_section_as_canonical_keep_their_rows(site, crawl, url, section, tag):
    for city in ("Leeds", "York", "Bath"):
        site.pages[url.format(city)] = html(f"{canonical(section)}<h1>Nurse</h1><{tag}>{city}</{tag}>")
    site.page("/", *site.pages)

    assert crawl().rows == ["Nurse"] * 3


def test_a_sorted_list_is_merged_but_a_later_page_is_not(site, crawl):
    pages = {"": "abc", "?sort=down": "cba", "?page=2": "cde", "?page=3": "xxy", "?page=4": "xyx"}
    for query, rows in pages.items():
        site.pages[f"/teas{query}"] = html(f"{canonical('/teas')}<h1>Teas</h1><ul><li>{'<li>'.join(rows)}</ul>")
    site.page("/", *site.pages)

    assert Counter(crawl(selector="::text", spec={"each": "li"}).rows) == Counter("abccdexxyxyx")


def test_every_output_has_each_item_once(swarm, site, crawl, tmp_path):
    root, client = swarm
    fill_shop(site)
    job = crawl().job
    table = tmp_path / "rows.sqlite"
    seen = []

    def interrupt(result):
        seen.append(result)
        if len(seen) == 10:
            raise KeyboardInterrupt

    for output in (tmp_path / "rows.csv", table):
        seen.clear()
        with pytest.raises(KeyboardInterrupt):
            save(client, job, str(output), each=interrupt)
        assert save(client, job, str(output)) == 8
    save(client, job, str(tmp_path / "job.car"))

    with (tmp_path / "rows.csv").open() as file:
        assert sorted(row["t"] for row in csv.DictReader(file)) == sorted(NAMES)
    assert read_table(table) == sorted(NAMES)
    for source in (job, str(tmp_path / "job.car")):
        printed = run_command("swarm", "results", source, env={"SWARM_URL": root.url, "SWARM_KEY": root.operator_key})
        assert sorted(json.loads(line)["t"] for line in printed.stdout.splitlines()) == sorted(NAMES)


def read_table(path):
    with closing(sqlite3.connect(path)) as database:
        return sorted(name for (name,) in database.execute("SELECT t FROM pages"))


def test_an_incremental_crawl_reports_each_item_once(swarm, site, crawl, tmp_path):
    _, client = swarm
    table = tmp_path / "rows.sqlite"

    def crawl_changes():
        job = crawl(since="last").job
        save(client, job, str(table))
        return sorted((row["t"], row["_change"]) for result in client.results(job) for row in default_rows(result))

    fill_shop(site)
    assert crawl_changes() == sorted((name, "new") for name in NAMES)
    site.page("/", *(url for url in site.pages if "brand" in url))  # the other URLs are requested at the end
    assert crawl_changes() == sorted((name, "unchanged") for name in NAMES)
    assert read_table(table) == sorted(NAMES)
    fill_shop(site, routes=["brand=2"], names=NAMES[:-1])
    site.page("/", *(f"/product?id={n}&{route}" for n in range(8) for route in ("category=1", "brand=2")))
    assert crawl_changes() == sorted([(NAMES[-1], "gone"), *((name, "unchanged") for name in NAMES[:-1])])
    assert read_table(table) == sorted(NAMES)


@pytest.mark.parametrize("echo", ['<a href="/users/new?return_to={quoted}">Create an account</a>', "to open {path}"])
def test_a_login_form_with_many_return_addresses_is_one_page(site, crawl, echo):
    for path in ("/", *(f"/{word}" for word in WORDS[:6])):
        links = (f"/session/new?return_to={quote(path, safe='')}", *WORDS[:6])
        site.pages[path] = html(f"<main><h1>All about {path}</h1><p>How to care for it.</p></main>", *links)

    def respond(target):
        if not (match := re.fullmatch(r"/session/new\?return_to=(.*)", target)):
            return MISSING
        text = echo.format(quoted=match[1], path=unquote(match[1]))
        return html(f"<main><h1>Welcome back</h1><p>Continue {text}</p><form><input type=password></form></main>")

    site.fallback = respond

    run = crawl(selector="markdown:")

    assert sum("Welcome back" in row for row in run.rows) == 1
    assert len(run.rows) == 8
    assert not run.report.gaps


@pytest.mark.parametrize(
    ("content", "selector", "row"),
    [
        ("<h1>{}</h1>", "h1::text", "{}"),
        ("<h1>Index of /{}</h1>", "h1::text", "Index of /{}"),
        ("<h1>File</h1> <b>/{}</b>", "b::text", "/{}"),
        ("<h1>File</h1><b>Stored in /archive/{}</b>", "b::text", "Stored in /archive/{}"),
        ("<h1>File</h1><b data-id={}>Download</b>", "b::attr(data-id)", "{}"),
    ],
)
def test_pages_with_a_login_box_and_a_path_in_their_url_stay_apart(site, crawl, content, selector, row):
    for word in WORDS[:3]:
        site.pages[f"/view?path=/{word}"] = html(f"<form><input type=password></form>{content.format(word)}")
    site.page("/", *site.pages)

    assert sorted(crawl(selector=selector).rows) == sorted(map(row.format, WORDS[:3]))
