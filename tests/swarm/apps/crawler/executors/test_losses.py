"""Whatever a task drops reaches the job's report, and is a gap or a doubt only if it may have held requested data."""

import gzip
import zlib

import msgspec
import pytest

from harness.sites import open_site, reply
from swarm.apps.crawler.executors.crawl import Crawl
from swarm.apps.crawler.executors.direct import open_direct_fetcher
from swarm.apps.crawler.executors.scrape import Scrape
from swarm.apps.crawler.links.skips import Skip
from swarm.apps.crawler.parsing.parser import open_parser
from swarm.apps.crawler.reports.builder import ReportBuilder
from swarm.apps.crawler.web.cookies import Cookies
from swarm.apps.crawler.web.fetcher import FetchSettings
from swarm.content.losses import LossCode, LossLog
from swarm.content.manifest import ContentRef, UrlOutcome
from swarm.content.outlinks import MAX_PROBLEMS, Outlinks
from swarm.executors.base import Tools
from swarm.ipfs.cid import raw_cid
from swarm.wire import TaskBody
from tests.swarm.apps.crawler.reports.jobs import JOB, build_result

URLS = b"http://shop.example/1\nhttp://shop.example/2\nhttp://shop.example/345\n"
FEED = b"<rss><channel><item><title>Green</title></item>%s<item><title>Black</title></item></channel></rss>"
TITLES = {"extract": {"title": "title::text"}, "each": "item"}
PRODUCT = '{"@type": "Product", "name": "Green", "sku": "G1"}'
CUT_PRODUCT = PRODUCT[:-4]
CUT_BREADCRUMBS = '{"@type": "BreadcrumbList", "name": "Te'
SKU = {"extract": {"sku": "jsonld:Product[0].sku"}}
GAP = {"truncated_documents": ("gap", 1)}
DOUBT = {"unreadable_jsonld": ("doubt", 1)}
CUT_SCRIPT = b'<script>window.data = {"name": "Shop", "teas": [1, 2, 3</script>'
CUT = {"cut_json": ("doubt", 1)}
CARDS = b"<ul><li>Teas<li>Green <b>$5</b><li>Sold out</ul>"
TEXT = {"extract": {"text": "::text"}}


def cut_gzip(data):
    compressor = zlib.compressobj(wbits=31)
    return compressor.compress(data) + compressor.flush(zlib.Z_SYNC_FLUSH)


def with_jsonld(*scripts):
    return ("<h1>Tea</h1>" + "".join(f'<script type="application/ld+json">{one}</script>' for one in scripts)).encode()


def list_findings(outcome):
    builder = ReportBuilder(JOB)
    builder.add(build_result(page=outcome))
    return {one.code: (one.severity, one.count) for one in builder.build().findings if one.code in set(LossCode)}


async def run_tasks(pages, tasks):
    """Run a task for each executor, path and spec. Return the findings and the links of each."""
    stored = {}

    async def store(data):
        stored[raw_cid(data)] = data
        return ContentRef(raw_cid(data), len(data))

    results = []
    with open_site(pages) as site:
        async with (
            open_direct_fetcher(FetchSettings(allow_private=True), role="test") as fetcher,
            open_parser(max_processes=1) as parser,
        ):
            tools = Tools(fetch=fetcher.get, store=store, worker="alice", parser=parser)
            for executor, path, spec in tasks:
                task = TaskBody(id="task", job="job", kind="page", urls=(site.url + path,), spec=spec)
                (outcome,) = (await executor().run(task, tools)).outcomes
                links = outcome.links and msgspec.json.decode(stored[outcome.links.cid], type=Outlinks)
                results.append((list_findings(outcome), links))
    return results


PAGINATED = {"next_param": {"page": "+1"}}
SITEMAP = {"is_sitemap": True}
#: The executor, the body, the spec and the findings.
CASES = {
    "whole feed": (Scrape, FEED % b"", TITLES, {}),
    "cut feed": (Scrape, (FEED % b"")[:-40], TITLES, GAP),
    "cut feed of a pagination": (Crawl, (FEED % b"")[:-40], TITLES | PAGINATED, GAP),
    "cut feed whose first title suffices": (Scrape, (FEED % b"")[:-40], {"extract": TITLES["extract"]}, {}),
    "feed that stray end tags close": (Scrape, FEED % b"</p></p>", TITLES, GAP),
    "feed with harmless errors": (Scrape, FEED % b"<a b=c/><![CDATA[<item>]]>" + b"<item>", TITLES, {}),
    "cut gzip": (Scrape, cut_gzip(b"<p>Green<p>Bl"), {"extract": {"teas": "p::text all:"}}, GAP),
    "gzip with garbage": (Scrape, gzip.compress(b"<p>Green") + b"garbage", {"extract": {"teas": "p::text all:"}}, {}),
    "cut JSON-LD": (Scrape, with_jsonld(CUT_PRODUCT), SKU, DOUBT),
    "cut JSON-LD in a crawl": (Crawl, with_jsonld(CUT_PRODUCT), SKU, DOUBT),
    "JSON-LD in a string": (Scrape, with_jsonld(msgspec.json.encode(PRODUCT).decode()), SKU, DOUBT),
    "all JSON-LD": (Scrape, with_jsonld(PRODUCT, CUT_BREADCRUMBS), {"extract": {"all": "jsonld:"}}, DOUBT),
    "rows of JSON-LD": (
        Scrape,
        with_jsonld(PRODUCT, CUT_PRODUCT),
        {"each": "jsonld:Product", "extract": {"sku": "json:sku"}},
        DOUBT,
    ),
    "JSON-LD that no field reads": (Scrape, with_jsonld(CUT_PRODUCT), {"extract": {"sku": ".sku::text"}}, {}),
    "JSON-LD of another type": (Scrape, with_jsonld(CUT_BREADCRUMBS), SKU, {}),
    "JSON-LD whose value was found": (Scrape, with_jsonld(PRODUCT, CUT_PRODUCT), SKU, {}),
    "empty JSON-LD": (Scrape, with_jsonld("", "{}", "null"), {"extract": {"all": "jsonld:"}}, {}),
    "cut script": (Scrape, CUT_SCRIPT, {"extract": {"sku": "script::text json:sku"}}, CUT),
    "rows of a cut script": (Scrape, CUT_SCRIPT, {"each": "script::text json:teas", "extract": {"n": "json:"}}, CUT),
    "cut script whose value was found": (Scrape, CUT_SCRIPT, {"extract": {"name": "script::text json:name"}}, {}),
    "code among all scripts": (
        Scrape,
        b"<script>/* run({a: (1 */</script><script>data = {b: 1}</script>",
        {"extract": {"b": "script::text json:b all:"}},
        {},
    ),
    "whole script": (Scrape, b"<script>data = {a: 1}; run()</script>", {"extract": {"b": "script::text json:b"}}, {}),
    "records without a part": (Scrape, CARDS, {"each": "li:has(b, i)", **TEXT}, {"excluded_elements": ("note", 2)}),
    "only records without a part": (Crawl, CARDS, {"each": "li:has(u)", **TEXT}, {"excluded_elements": ("note", 3)}),
    "header row": (Scrape, b"<table><tr><th>Tea<tr><td>Green</table>", {"each": "tr:has(td)", **TEXT}, {}),
    "page of another kind": (Scrape, CARDS, {"each": "html:has(u)", **TEXT}, {}),
    "many invalid links": (
        Crawl,
        b"".join(b"<a href=http://[%d>x</a>" % number for number in range(MAX_PROBLEMS + 2)) + b"<a href=#/teas>x</a>",
        {},
        {"unlisted_links": ("note", 3)},
    ),
    "cut text sitemap": (Crawl, cut_gzip(URLS[:-2]), SITEMAP, {}),
    "whole text sitemap": (Crawl, gzip.compress(URLS + b"# comment\nhttp://shop.example/green tea\r\n"), SITEMAP, {}),
    "joined sitemaps": (Crawl, b"<urlset><url><loc>http://shop.example/</loc></url></urlset>" * 2, SITEMAP, {}),
}


@pytest.mark.slow
async def test_unread_content_is_reported_if_it_may_have_requested_data():
    # The cases share one parser process, which takes longer to start than they take to run.
    pages = {f"/{number}": reply(body) for number, (_, body, _, _) in enumerate(CASES.values())}
    tasks = [(executor, path, spec) for path, (executor, _, spec, _) in zip(pages, CASES.values(), strict=True)]

    results = dict(zip(CASES, await run_tasks(pages, tasks), strict=True))

    assert {name: findings for name, (findings, _) in results.items()} == {name: CASES[name][3] for name in CASES}

    assert Skip.ROUTE in results["many invalid links"][1].problems.values(), "a route can be a gap, so it is listed"
    cut, whole, joined = (results[name][1] for name in ("cut text sitemap", "whole text sitemap", "joined sitemaps"))
    assert cut.links == ("http://shop.example/1", "http://shop.example/2")
    assert whole.links == (*URLS.decode().split(), "http://shop.example/green%20tea")
    assert [list(one.problems.values()) for one in (cut, whole, joined)] == [[Skip.INCOMPLETE], [], [Skip.INCOMPLETE]]


async def test_rules_beyond_the_size_limit_of_robots_txt_are_a_note():
    robots = b"User-agent: *\n#" + b"-" * 512 * 1024 + b"\nDisallow: /"
    pages = {"/robots.txt": reply(robots), "/": reply(b"<h1>Tea</h1>")}
    ((findings, _),) = await run_tasks(pages, [(Scrape, "/", {"extract": {"title": "h1::text"}})])
    assert findings == {"truncated_robots": ("note", 1)}


def test_a_cookie_that_browsers_reject_for_its_size_is_a_note():
    losses = LossLog()
    jar = Cookies(losses=losses)
    jar.extract("http://shop.example/", [f"a={'x' * 4095}; Path=/", f"b={'x' * 4096}", "c=1; Domain=other.example"])
    assert [cookie.name for cookie in jar.list_unexpired()] == ["a"]
    outcome = UrlOutcome("http://shop.example/", record_count=1, losses=losses.take())
    assert list_findings(outcome) == {"oversized_cookies": ("note", 1)}


def test_every_loss_has_a_finding():
    outcome = UrlOutcome("http://shop.example/", record_count=1, losses=dict.fromkeys(LossCode, 1))
    assert list_findings(outcome).keys() == set(LossCode)
