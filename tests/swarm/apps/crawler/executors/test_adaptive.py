"""``--render auto`` with the real parser, on sites whose rendered pages are known."""

from functools import partial
from types import SimpleNamespace

import attrs
import pytest
import trio

from swarm.apps.crawler.browser.model import RenderedPage
from swarm.apps.crawler.executors.adaptive import AdaptivePolicy
from swarm.apps.crawler.extract.html_tree import HtmlPage
from swarm.apps.crawler.extract.render_policy import CONFIRMATIONS, SAMPLE_INTERVAL, generalize_url
from swarm.apps.crawler.extract.script_signs import find_signs
from swarm.apps.crawler.parsing.parser import open_parser
from swarm.content.capture import Capture, TaskFailed

FIELDS = {"name": "h1::text", "price": ".price::text"}
TEXT = f"<p>{'A tea with a long description. ' * 12}</p>"
SCRIPT = '<script src="/site.js"></script>'


def html(content, script=SCRIPT):
    return f'<nav><a href="/">Home</a></nav>{content}<footer>{TEXT}<span id="year"></span></footer>{script}'


def product(name, price="5", more=""):
    return html(f'<h1>{name}</h1><b class="price">{price}</b>{TEXT}{more}')


SHELL = html('<div id="view"></div>')


@attrs.frozen(kw_only=True)
class Rendered(Capture):
    page: RenderedPage


class Job:
    def __init__(self, parser):
        self.parser, self.policy, self.rendered = parser, AdaptivePolicy(), []
        self.parse = partial(parser.extract, selectors=FIELDS)

    async def read(self, path, source, dom=None, *, job="job", fields=FIELDS, **report):
        head = {"url": f"https://shop.example{path}", "status": 200, "headers": {}, "charset": "utf-8", "took_s": 0}
        head["final_url"] = head["url"].partition("#")[0]

        async def render():
            self.rendered.append(path)
            await trio.lowlevel.checkpoint()
            if isinstance(dom, TaskFailed):
                raise dom
            body = (dom or source).encode()
            return Rendered(**head, body=body, page=RenderedPage(url=head["url"], html=body, **report))

        response = Capture(**head, body=source.encode())
        page, parsed, warnings = await self.policy.read(
            job, response, self.parse, render, parser=self.parser, fields=fields
        )
        return SimpleNamespace(html=page.body.decode(), records=parsed.records, warnings=warnings)


@pytest.fixture
async def job():
    async with open_parser(max_processes=1) as parser:
        yield Job(parser)


@pytest.mark.slow
async def test_one_section_in_ten_is_rendered_with_all_pages_in_flight(job):
    site = {}
    for section in "abcdefghij":
        site[f"/{section}/"] = (html(f"<h2>Section</h2>{TEXT}"), None)
        for number in range(60):
            page = html(TEXT) if number % 20 == 0 else product(number, "" if number % 7 == 0 else "5")
            site[f"/{section}/tea-{number}"] = (
                (SHELL, SHELL if number < 3 else page) if section == "j" else (page, None)
            )

    async def check(path, source, dom):
        assert (await job.read(path, source, dom)).html == (dom or source)

    async with trio.open_nursery() as nursery:
        for path, pages in site.items():
            nursery.start_soon(check, path, *pages)
    assert len(job.rendered) <= 0.15 * len(site)


async def test_static_site_starts_no_browser(job):
    for number in range(SAMPLE_INTERVAL + 5):
        await job.read(f"/tea/{number}", product(number))
    await job.read("/about", html(TEXT, script='<script type="application/ld+json">{}</script>'))
    assert job.rendered == []


async def test_placeholders_scripted_links_and_routes_are_rendered(job):
    links = '<ul id="more"><li><a href="/tea/2">More</a></li></ul>'
    for path, source, dom in (
        ("/a/1", product("Tea", "Loading…"), product("Tea")),
        ("/b/1", product("Tea", "{{ price }}"), product("Tea")),
        ("/c/1", product("Tea", more='<ul id="more"></ul>'), product("Tea", more=links)),
        ("/d/1#/tea", product("Home"), product("Tea")),
    ):
        for _ in range(CONFIRMATIONS + 1):
            assert (await job.read(path, source, dom)).html == dom


async def test_job_without_fields_renders_shells(job):
    for number in range(CONFIRMATIONS + 1):
        assert (await job.read(f"/{number}", SHELL, html(TEXT), fields=())).html == html(TEXT)


async def test_failed_and_incomplete_renders_teach_nothing(job):
    unpriced = product("Tea", "")
    with pytest.raises(TaskFailed):
        await job.read("/tea/1", unpriced, TaskFailed("render_timeout"))
    await job.read("/tea/2", unpriced, warnings=("a request failed",))
    await job.read("/tea/3", unpriced, html("Error"), warnings=("a request failed",))
    await job.read("/tea/4", unpriced)
    await job.read("/tea/5", unpriced)
    await job.read("/tea/6", unpriced, job="another")
    assert job.rendered == ["/tea/1", "/tea/2", "/tea/3", "/tea/4", "/tea/6"]


@pytest.mark.parametrize("more", ["Sold out", ""])
async def test_one_equal_page_does_not_settle_scripts_that_change_the_text_or_load_data(job, more):
    await job.read("/tea/1", product("Tea", ""), product("Tea", "", more=more), loaded_data=not more)
    assert b'"price":"5"' in (await job.read("/tea/2", product("Tea", ""), product("Tea"))).records


@pytest.mark.slow
async def test_sample_corrects_a_wrong_decision_and_reports_it(job):
    await job.read("/tea/0", product("Tea", ""))
    results = [await job.read(f"/tea/{n}", product("Tea", ""), product("Tea")) for n in range(SAMPLE_INTERVAL + 2)]
    assert [result.html for result in results[-2:]] == [product("Tea")] * 2
    (warning,) = [warning for result in results for warning in result.warnings]
    assert f"{SAMPLE_INTERVAL} similar pages were not rendered" in warning


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        (SHELL, "shell"),
        (html(""), "shell"),
        (html(f'{TEXT}<div id="root"> <!-- app --> </div>'), "shell"),
        (html("<h1>Shop</h1><shop-list></shop-list>"), "shell"),
        (html("<h1>Shop</h1><div>Loading products...</div>"), "shell"),
        (html('<main><h2>Deals</h2><div class="flex"></div></main>'), "shell"),
        (html('<h2>Deals</h2><div class="flex"></div><p>Prices include tax.</p>'), "unfinished"),
        (html(f'<h1>Contents</h1>{"<a href=/a>A chapter</a>" * 30}<div id="notice"></div>'), "unfinished"),
        (html(f'{TEXT}<div class="product-grid"></div>'), "unfinished"),
        (html(f'{TEXT}<div id="x"></div>', "<script>show(document.getElementById('x'))</script>"), "unfinished"),
        (html(TEXT, "<script>document.write('<a href=/more>More</a>')</script>"), "unfinished"),
        (html('<h1>Tea</h1><div class="clear"></div><span class="icon"></span>'), None),
        (html("<h1>Tea</h1>", "<script>year.textContent = 2026</script>"), None),
        (html('<h1>Loading a kiln</h1><div id="sample"><pre>{{ price }}</pre></div><p hidden>Loading…</p>'), None),
        (html(f'{TEXT}<div id="modal"></div><div id="search-results"></div>'), None),
    ],
)
def test_signs(source, expected):
    signs = find_signs(HtmlPage(source))
    assert ("shell" if signs.is_shell else "unfinished" if signs.is_unfinished else None) == expected


@pytest.mark.parametrize(
    ("one", "other", "is_same"),
    [
        ("tea/green", "tea/black/", True),
        ("2025/a-green-tea/reviews?page=1", "2026/one-black-tea/reviews?page=2", True),
        ("tea/green", "cups/green", False),
        ("tea/green", "tea/green?print=1", False),
    ],
)
def test_url_patterns(one, other, is_same):
    assert (generalize_url(f"https://a.example/{one}") == generalize_url(f"https://a.example/{other}")) == is_same
