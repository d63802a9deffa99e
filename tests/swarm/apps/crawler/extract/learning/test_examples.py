"""Rows, errors and pages to check, for example values on one page."""

import json

import pytest

from swarm.apps.crawler.extract.errors import ExtractionError
from swarm.apps.crawler.extract.html_tree import HtmlPage
from swarm.apps.crawler.extract.learning.examples import list_safe_links, propose_selectors
from swarm.apps.crawler.extract.learning.learn import FRAGILE_COST
from swarm.apps.crawler.extract.page_data import PageData
from swarm.apps.crawler.extract.parse import records_of

TEAS = [("Green tea", 12.5), ("Black tea", 9.9), ("White tea", 20.0)]
ROWS = [{"name": name, "price": price} for name, price in TEAS]
BOTH = {"name": "Green tea", "price": "12.50"}


def repeat(template, teas=TEAS):
    return "".join(template.format(name=name, price=f"${price:.2f}", id=len(name) + price) for name, price in teas)


CARD = '<div class="card"><h3><a href="/p/{id}">{name}</a></h3><span class="price">{price}</span></div>'
DETAIL = '<div class="card"><h1>Green tea</h1><span class="price">$12.50</span></div>'


def parse(html, url="https://shop.example/"):
    page = HtmlPage(html)
    return page, PageData(page, html, url)


def learn(html, examples, each=None):
    found = propose_selectors([parse(html)], examples=examples, each=each)
    fields = {name: candidates[0].expression for name, candidates in found["candidates"].items()}
    return found["each"], records_of(*parse(html), fields, each=found["each"])


@pytest.mark.parametrize(
    ("html", "each"),
    [
        (repeat(CARD), ".card"),
        (f'<div class="line">{repeat(CARD, TEAS[:2])}</div><div class="line">{repeat(CARD, TEAS[2:])}</div>', ".card"),
        (f"<main>{repeat(CARD)}</main><aside>{repeat(CARD, TEAS[:2])}</aside>", "main .card"),
        (f'<div class="hero"><h2>Green tea</h2><b>$12.50</b></div><div>{repeat(CARD)}</div>', ".card"),
        (f'<div class="best">{repeat(CARD, TEAS[:2])}</div><section>{repeat(CARD, TEAS[2:])}</section>', ".card"),
        (f"<table><tr><th>Tea<th>Price{repeat('<tr><td>{name}<td>{price}')}</table>", "tr:has(td)"),
        (f"<ul><li>Home</ul><ul id=teas>{repeat('<li>{name}: {price}')}</ul>", "#teas li"),
        (json.dumps({"total": 3, "items": ROWS}), "json:items"),
    ],
)
def test_rows_are_detected(html, each):
    assert learn(html, BOTH) == (each, ROWS)


def test_the_example_can_be_in_any_row_and_other_rows_can_lack_a_field():
    html = repeat(CARD) + '<div class="card"><h3><a>Sold out</a></h3></div>'
    assert learn(html, {"name": "Black tea", "price": "9.90"})[1] == [*ROWS, {"name": "Sold out", "price": None}]


@pytest.mark.slow
def test_the_example_can_be_late_in_a_long_list():
    teas = [(f"Tea {chr(0x4E00 + number)}", 0.5 + (number < 5)) for number in range(150)]
    rows = [{"name": name, "price": price} for name, price in teas]
    for page in (repeat(CARD, teas), json.dumps(rows)):
        assert learn(page, {"name": teas[120][0], "price": "0.5"})[1] == rows


def test_one_example_is_enough_for_rows():
    assert learn(repeat(CARD), {"name": "Green tea"}) == (".card", [{"name": name} for name, _ in TEAS])


def test_a_given_row_selector_is_kept():
    assert learn(repeat(CARD), {"price": "9.90"}, "//div") == ("//div", [{"price": price} for _, price in TEAS])


@pytest.mark.parametrize(
    ("html", "row"),
    [
        (f"{DETAIL}<section>{repeat(CARD)}</section>", ROWS[0]),
        (f"{DETAIL}{repeat(CARD, TEAS[1:])}", ROWS[0]),
        (f"{DETAIL}<section>{repeat(CARD)}</section>", {"price": 12.5}),
        ("<table><tr><th>Origin<td>Japan<tr><th>Weight<td>1 kg<tr><th>Year<td>2024</table>", {"x": "Japan"}),
        (
            "<table>" + "".join(f"<tr><th>Farm<td><a>Hill {name}</a><tr><th>Grade<td>Fine {name}" for name in "ABC"),
            {"farm": "Hill A", "grade": "Fine A"},
        ),
        ('<ol class="breadcrumb"><li>Home<li>Teas<li>Green tea</ol>', {"category": "Teas"}),
        ("<div><p>A mild tea.<p>Keep it dry.<p>Sold loose.</div>", {"summary": "A mild tea."}),
    ],
)
def test_a_detail_page_is_one_row(html, row):
    assert learn(html, {name: str(value) for name, value in row.items()}) == (None, [row])


@pytest.mark.parametrize(
    ("html", "examples", "each", "message"),
    [
        (DETAIL, {"name": "Grean tea"}, None, "name=Grean tea is not on the page; the closest text is 'Green tea'"),
        (DETAIL, {"price": "12.90"}, None, "the closest text is '$12.50'"),
        ('{"name": "Green tea"}', {"name": "Grean tea"}, None, "the closest text is 'Green tea'"),
        ('<div id="app"></div><script src="/app.js"></script>', BOTH, None, "rendered by JavaScript"),
        ('<h1>Shop</h1><script>show("Green tea")</script>', {"name": "Green tea"}, None, "rendered by JavaScript"),
        (repeat(CARD), {"name": "Green tea", "price": "9.90"}, ".card", "price=9.90 is not in a row of .card"),
        (repeat(CARD), BOTH, ".item", "the row selector .item matches nothing"),
    ],
)
def test_an_example_that_cannot_be_learned_is_an_error(html, examples, each, message):
    with pytest.raises(ExtractionError) as error:
        learn(html, examples, each)
    assert message in str(error.value)


def test_a_short_static_page_is_not_said_to_be_rendered_by_javascript():
    html = "<header><ol class=hits></ol></header><h1>Welcome</h1><p>We sell tea.</p><script src=/search.js></script>"

    with pytest.raises(ExtractionError, match="is not on the page") as error:
        learn(html, {"name": "Green tea"})
    assert "JavaScript" not in str(error.value)


def test_links_that_may_change_something_or_leave_the_site_are_not_sampled():
    paths = ["/p/7", "/logout", "/cart?action=delete", "//other.example/p/tea"]
    html = "".join(f'<a href="{path}">link</a>' for path in paths) + '<a href="/p/leave">Log out</a>'
    html += '<nav><a href="/about">About</a><a href="/?lang=de" hreflang=de>Deutsch</a></nav>'

    links = list_safe_links([parse(html, "https://shop.example/")], keep_routes=False)
    assert links == {"https://shop.example/p/7": False, "https://shop.example/about": True}


@pytest.mark.parametrize(
    ("template", "first", "second"),
    [
        pytest.param(
            "<h1>Green tea</h1><dl><dt>Form<dd><span class=v>Loose</span><dt>Origin<dd><span class=v>{origin}</span>"
            "<dt>Weight<dd><span class=v>80 g</span></dl>",
            {"origin": "Japan"},
            {"origin": "India"},
            id="properties",
        ),
        pytest.param(
            "<div class=box>Menu</div><div class=box><h1>{name}</h1></div><div class=box>Footer</div>",
            {"name": "Green tea"},
            {"name": "Black tea"},
            id="headline",
        ),
        pytest.param(
            '<meta charset=utf-8><meta name=description content="{name} for {price}"><meta name=keywords content=tea>'
            "<h2>{name}</h2><p>{price}</p>",
            {"name": "Green tea", "price": "$1.50"},
            {"name": "Black tea", "price": "$2.50"},
            id="metadata",
        ),
        pytest.param(
            '<p class=by>by <a href="/s?a=1">{author}</a></p><p><a rel=tag href="/t/1">ann lee</a></p>',
            {"author": "Ann Lee"},
            {"author": "Bo Chen"},
            id="other case",
        ),
    ],
)
def test_selectors_of_a_detail_page_read_another(template, first, second):
    found = propose_selectors([parse(template.format(**first))], examples=first, each=None)
    fields = {name: candidates[0].expression for name, candidates in found["candidates"].items()}
    assert records_of(*parse(template.format(**second)), fields, each=found["each"]) == [second]


@pytest.mark.parametrize(
    ("first", "example", "second", "value"),
    [
        ("Leaf Press May 1, 2010", "May 1, 2010", "Pot House June 12, 2011", "June 12, 2011"),
        ("Leaf Press May 1, 2010", "Leaf Press", "Pot House June 12, 2011", "Pot House"),
        ("Published: May 1, 2010", "May 1, 2010", "Published: Spring 2011", "Spring 2011"),
    ],
)
def test_a_neighbouring_value_is_not_part_of_a_pattern(first, example, second, value):
    found = propose_selectors([parse(f"<p class=pub>{first}</p>")], examples={"x": example}, each=None)
    fields = {"x": found["candidates"]["x"][0].expression}
    assert records_of(*parse(f"<p class=pub>{second}</p>"), fields) == [{"x": value}]


def test_a_pattern_that_relies_on_a_neighbouring_name_is_fragile():
    found = propose_selectors([parse("<p class=pub>Leaf Press Leeds</p>")], examples={"city": "Leeds"}, each=None)
    assert found["candidates"]["city"][0].cost >= FRAGILE_COST


@pytest.mark.parametrize(
    ("usual", "reduced", "price"),
    [
        ("<span class=cost>{}</span>", "<del class=cost>$9.00</del><ins class=sale>$6.00</ins>", None),
        ("<p><b class=price>{}</b></p>", "<p><del><b class=price>$9.00</b></del> <b class=price>$6.00</b></p>", 6),
    ],
)
def test_a_former_price_is_not_learned(usual, reduced, price):
    cells = {"Ash": usual.format("$2.00"), "Elm": reduced, "Oak": usual.format("$3.00")}
    html = "".join(f"<div class=card><h3>{name}</h3>{cell}</div>" for name, cell in cells.items())
    assert [row["price"] for row in learn(html, {"name": "Ash", "price": "2.00"})[1]] == [2, price, 3]


TREES = {name: f"Wood for {name.lower()}-frames" for name in "ABCDEFG"}


def list_trees(template, names):
    return "".join(template.format(name=f"Tree {name}", use=TREES[name]) for name in names)


@pytest.mark.parametrize(
    ("tag", "template"),
    [
        ("dl", "<dt><a href=/t>{name}</a><dd>{use}"),
        ("dl", "<dt>{name}<dd><b>Size:</b> tall <b>Use:</b> {use}"),
        ("div", "<h3>{name}</h3><p class=meta>Native</p><p>{use}</p>"),
        ("table", "<tr class=tree><td><a href=/t>{name}</a><tr><td>{use}"),
    ],
)
def test_items_without_a_wrapper_are_rows_in_every_section(tag, template):
    html = "".join(
        f"<div class=section><h2>Trees</h2><{tag}>{list_trees(template, names)}</{tag}></div>"
        for names in ("AB", "CDEFG")
    )
    rows = [{"name": f"Tree {name}", "use": use} for name, use in TREES.items()]
    assert learn(html, rows[1])[1] == rows


@pytest.mark.parametrize(
    "template",
    [
        "<dl><dt>{}<dd class=wide>{}<dt>{}<dt>{}<dd>{}<dt>{}<dd>{}</dl>",
        "<table><tr class=a><td><b>{}</b><tr><td>{}<tr class=a><td><b>{}</b>"
        + "<tr class=a><td><b>{}</b><tr><td>{}" * 2,
    ],
)
def test_a_term_gets_only_its_own_description(template):
    html = template.format("Ash", "Ash makes oars", "Box", "Elm", "For pegs", "Yew", "For bows")
    assert learn(html, {"name": "Ash", "use": "Ash makes oars"})[1] == [
        {"name": "Ash", "use": "Ash makes oars"},
        {"name": "Box", "use": None},
        {"name": "Elm", "use": "For pegs"},
        {"name": "Yew", "use": "For bows"},
    ]


@pytest.mark.parametrize(
    "parts",
    [
        "<h3>{name}</h3><p>{price}</p><h3>Origin</h3><p>Japan</p>",
        "<div><a>{name}</a></div><div>{price}</div>" + "<div><a>Japan</a></div><div>Loose</div>" * 2,
    ],
)
def test_the_parts_of_an_item_are_not_rows(parts):
    assert learn(repeat(f"<div class=card>{parts}</div>"), BOTH) == (".card", ROWS)
