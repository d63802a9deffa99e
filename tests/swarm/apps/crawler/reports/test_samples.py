"""The summary of rendering, and the suggestion to use it."""

import json

import pytest

from harness.patience import TEST_TIMEOUT_S
from swarm.apps.crawler.extract.page_hints import PageHints, list_hints
from swarm.apps.crawler.extract.parse import open_page
from swarm.apps.crawler.reports.builder import ReportBuilder
from swarm.apps.crawler.reports.samples import read_hints
from swarm.content.manifest import ContentRef, Rendering, UrlOutcome
from tests.swarm.apps.crawler.reports.jobs import JOB, build_result

SCRIPT = '<script src="/site.js"></script>'
ARTICLE = f"<h1>Tea</h1><p>{'A long description. ' * 20}</p>{SCRIPT}"
SHELL = f'<nav><a href="/">Home</a></nav><div id="view"></div><footer>{"Terms. " * 50}</footer>{SCRIPT}'


def summarize(*pages, spec=None):
    """Each page is its HTML, its row or rows, and the warnings of its rendering."""
    builder = ReportBuilder(JOB)
    for number, (html, row, *warnings) in enumerate(pages):
        url, body = f"https://shop.example/{number}", ContentRef(html, len(html))
        records = tuple(row) if isinstance(row, list) else (row,) if row else ()
        rendering = Rendering(body, warnings=warnings[0]) if warnings else None
        outcome = UrlOutcome(url, body=body, rendering=rendering, record_count=len(records))
        builder.add(build_result(url, page=outcome, records=records))
    hints = list_hints([open_page(html.encode(), None, "text/html") for html in builder.samples.urls])
    builder.inspect(spec or {}, dict(zip(builder.samples.urls, hints, strict=True)))
    findings = builder.build().select("note", "doubt")
    return "\n".join(finding.describe() for finding in findings if finding.code != "empty_pages")


@pytest.mark.parametrize("page", [(SHELL, None), (f"{ARTICLE}<b>{{{{ price }}}}</b>", {"price": "{{ price }}"})])
def test_rendering_is_suggested_for_a_page_among_static_ones(page):
    summary = summarize(*[(ARTICLE, {"price": 5})] * 50, page)
    assert "such as https://shop.example/50" in summary
    assert "use --render auto" in summary


def test_static_pages_without_data_get_no_suggestion():
    assert summarize((ARTICLE, None), (ARTICLE, {"name": "Tea", "price": None}), ("<div id=app></div>", None)) == ""


def test_empty_container_is_advised_but_a_table_of_contents_is_not():
    deals = f"<main><h2>Deals</h2><div class=flex></div></main>{SCRIPT}"
    contents = f"<h1>Contents</h1>{'<a href=/a>A chapter</a>' * 30}<div id=notice></div>{SCRIPT}"

    assert "use --render auto" in summarize((deals, None))
    assert summarize((contents, {"markdown": "# Contents"}), (ARTICLE, {"markdown": "Tea"})) == ""


MESSAGES = f"<ul class=messages></ul>{SCRIPT}"


def test_null_columns_of_an_automatic_list_are_not_missing_data():
    html = MESSAGES + "<ul>" + "<li><a href=/a>A topic</a>" * 10
    spec = {"extract": {"title": "auto:title", "price": "auto:price"}}

    assert summarize((html, [{"title": "A topic", "price": None}] * 10), spec=spec) == ""


@pytest.mark.parametrize(
    "page",
    [
        (f"<h1>Register</h1><form><input></form>{MESSAGES}", None),
        (f"<h1>Cups</h1><ul class=products></ul>{SCRIPT}", None),
        (f"<h1></h1>{ARTICLE}{MESSAGES}", {"title": "", "price": 5}),
    ],
)
def test_a_static_page_with_less_data_than_its_siblings_gets_no_suggestion(page):
    spec = {"extract": {"title": "h1::text", "price": "b::text"}}

    assert summarize(page, *[(ARTICLE, {"title": "Tea", "price": 5})] * 3, spec=spec) == ""


@pytest.mark.parametrize("content", [ARTICLE, "<h1>Tea</h1>"], ids=["long", "short"])
@pytest.mark.parametrize(("selector", "is_advised"), [(".prise::text", False), ("#cart b::text", True)])
def test_a_script_explains_a_missing_field_only_if_it_fills_that_element(content, selector, is_advised):
    script = 'fetch("/cart").then(r=>r.text()).then(t=>{document.getElementById("cart").innerHTML=t})'
    page = (f"{content}<b class=price>$5</b><span id=cart></span><script>{script}</script>", None)
    spec = {"extract": {"price": selector}}

    assert ("--render auto" in summarize(page, page, spec=spec)) is is_advised
    assert "--render auto" in summarize((SHELL, None), spec=spec)


def test_rendering_is_suggested_for_a_field_that_no_page_has():
    page = (ARTICLE + "<ul class=offers></ul>", {"title": "Tea", "price": None})

    assert "use --render auto" in summarize(page, spec={"extract": {"title": "h1::text", "price": "li::text"}})


@pytest.mark.parametrize(
    ("button", "selector"),
    [
        ("<button>Load more</button>", "button"),
        ("<button class=btn>Buy</button><button class='btn more'>Show 20 more…</button>", "button.more"),
        ("<button>Buy</button><div id=end><button>Load more</button></div>", "'#end > button'"),
        (
            "<nav class=pagination><button>1</button><button class=on aria-label=Next>›</button></nav>",
            "'button[aria-label=\"Next\"]'",
        ),
        ("<button class=more aria-label='Load 20 more'>+</button>", "button.more"),
        ("<ul class=pagination><li><a href=#>Next</a></li></ul>", "a"),
        (
            "<p class=pager><button>1</button><button>2</button><button>…</button><button id=n>次へ</button><button>»",
            "'#n'",
        ),
        ("<p class=pager><button>1</button><button>2</button><button disabled>Weiter</button>", None),
        ("<button hx-get='/rows?page=2'>Daha fazla</button>", "button"),
        ("<button hx-get='/cart'>Sepet</button>", None),
        ("<div class=carousel><button>Next</button></div>", None),
        ("<button disabled>Load more</button><a href='/?page=2'>Load more</a>", None),
        ("<p><button>Show more</button>" * 3, None),
    ],
)
def test_button_that_is_not_clicked_is_suggested(button, selector):
    page = (ARTICLE + button, [{"name": "Tea"}] * 3)

    assert summarize(page).partition("to click it, use --render auto --click ")[2] == (selector or "")
    assert "--click" not in summarize(page, spec={"render": "auto", "click": "button"})


@pytest.mark.parametrize(
    ("stored", "gaps"),
    [({}, ["unpressed_button"]), ({"includes_sitemap": True}, []), ({"modified": [0] * 6}, [])],
    ids=["no sitemap", "sitemap", "sitemap in 0.7.0"],
)
def test_a_button_is_no_gap_if_the_default_sitemap_has_the_items(stored, gaps):
    items = [f"https://shop.example/p/{number}" for number in range(6)]
    start = UrlOutcome(
        "https://shop.example/", body=ContentRef("body", 9), links=ContentRef("links", 9), record_count=0
    )
    builder = ReportBuilder(JOB)
    builder.add(build_result(page=start))
    for url in items:
        item = UrlOutcome(url, status=200, body=ContentRef(url, 9), record_count=1)
        builder.add(build_result(url, page=item, records=({"name": url},)))
    builder.samples.read_links({"links": json.dumps({"links": items, **stored}).encode()})
    builder.inspect({}, {"body": PageHints(pager_button="button")})

    assert [gap.code for gap in builder.build().gaps] == gaps


TEN_ROWS = [{"name": f"Tea {number}"} for number in range(10)]


@pytest.mark.parametrize(
    "line",
    [
        "Showing 1 to 10 of 1,113 rows",
        "Showing <b>1</b> to <b>10</b> of <b>1113</b> results",
        "Zeige Zeile 1 bis 10 von 1.113 Zeilen.",
        "Записи с 1 по 10 из 1&nbsp;113",
        "全1113件中 1〜10件を表示",
        "1113 kayıttan 1-10 arası gösteriliyor",
        "1,113 results</p><div class=pager><button>2</button></div><p>",
        "</p><nav class=pagination>Treffer: <b>1113</b> <a href=#>2</a></nav><p>",
        "عرض ١ إلى ١٠ من أصل ١١١٣",
    ],
)
def test_printed_total_is_compared_with_the_rows(line):
    html = f"<p>{line}</p>"

    assert "the job has 10 rows, but https://shop.example/0 shows a total of 1,113" in summarize((html, TEN_ROWS))
    assert summarize((html, TEN_ROWS), spec={"ignore_total": True}) == ""


@pytest.mark.parametrize(
    "html",
    [
        "<p>Showing 1 to 10 of 10 rows",
        "<p>Showing 1 to 20 of 113 comments",
        "<p>Showing 1 to 10 of 113 rows <a href=?page=2>Next</a>",
        "<p>1/10/2500<p>1-10 May 2024<p>Ages 1 to 10 for $25<p>1 10 113",
        "<p>Delivery in 1-10 days to 40 countries" * 10,
        "<p>113 reviews</p><p>Tea</p><div class=pager>Page 1</div><footer>Call 555</footer>",
        "<div class=pager><a href=#>50 per page</a><select><option>100 rows</select></div>",
        "<template>1 to 10 of 113</template><!-- 1 to 10 of 113 -->",
    ],
)
def test_other_numbers_are_not_a_total_that_was_missed(html):
    assert summarize((html, TEN_ROWS)) == ""


@pytest.mark.slow
def test_page_without_scripts_is_inspected_if_it_prints_a_total():
    (hints,) = read_hints({"page": b"<p>1 to 10 of 113"}, timeout_s=TEST_TIMEOUT_S).values()
    assert list(hints.ranges) == [(1, 10, 113)]


def test_rows_that_load_when_revealed_are_advised():
    page = ("<table><tr hx-get='/?page=2' hx-trigger=revealed><td>Tea</table>", TEN_ROWS)

    assert "use --render auto --scroll 1000" in summarize(page)
    assert "--scroll" not in summarize(page, spec={"render": "auto", "scroll": 50})
    assert summarize(("<div hx-get=/comments hx-trigger=revealed></div>", TEN_ROWS)) == ""


LOADER = "hx-get=/rows/b7 hx-trigger=revealed hx-swap=outerHTML"


@pytest.mark.parametrize(
    ("html", "is_advised"),
    [
        (f"<table>{'<tr><td>Tea' * 10}<tr {LOADER}><td>…</table>", True),
        (f"<main>{'<div class=card>Tea</div>' * 10}<div {LOADER}></div></main>", True),
        (f"<table>{f'<tr {LOADER}><td>Tea' * 10}</table>", False),
        (f"<main>{'<p>Tea</p>' * 10}<div {LOADER}></div></main>", False),
    ],
)
def test_a_loader_that_replaces_itself_is_advised_only_at_the_end_of_a_list(html, is_advised):
    assert ("--scroll" in summarize((html, TEN_ROWS))) is is_advised


def test_rendering_is_suggested_for_a_table_with_only_a_header():
    table = f"{ARTICLE}<table><thead><tr><th>Name<th>Price</thead>"

    assert summarize((f"{table}<tr><td>Tea<td>5</table>", None)) == ""
    assert "use --render auto" in summarize((f"{table}</table>", None))


def test_job_that_renders_reports_counts_instead():
    assert summarize((SHELL, None), spec={"render": "auto"}) == (
        "0 of 1 HTML pages rendered in a browser; 1 did not appear to need it; override: --render always"
    )
    pages = (ARTICLE, None, ()), (ARTICLE, None, ("a request failed",))
    assert summarize(*pages, spec={"render": "always"}).splitlines() == [
        "2 of 2 HTML pages rendered in a browser",
    ]


@pytest.mark.slow
def test_samples_are_inspected_in_a_parser_process():
    hints = read_hints({"article": ARTICLE.encode(), "shell": SHELL.encode()}, timeout_s=TEST_TIMEOUT_S)

    assert {name: page.is_shell for name, page in hints.items()} == {"article": False, "shell": True}


@pytest.mark.slow
def test_a_sample_that_takes_too_long_is_reported():
    bodies = {"static": b"<h1>Tea</h1>", "nested": (SCRIPT + "<div>" * 100_000).encode()}
    builder = ReportBuilder(JOB)
    for name, body in bodies.items():
        builder.add(build_result(page=UrlOutcome(f"https://shop.example/{name}", body=ContentRef(name, len(body)))))
    hints = read_hints(bodies, timeout_s=0.5)
    builder.inspect({}, hints)

    assert hints == {"static": PageHints()}
    assert [(one.code, one.severity, one.count, one.example) for one in builder.build().findings] == [
        ("uninspected", "doubt", 1, "https://shop.example/nested")
    ]
