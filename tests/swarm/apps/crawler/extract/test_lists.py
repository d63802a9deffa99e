"""List fields: the ``all:`` filter."""

from __future__ import annotations

import parsel
import pytest

from swarm.apps.crawler.extract.parse import check_selectors, extract, is_found
from swarm.errors import MalformedInput

PAGE = """<div class=q><a class=tag href=/t/1>cedar</a> <a class=tag href=/t/2> <b>del</b>ta </a><a class=tag></a>
<p class=price>$1,299.50</p><p class=price>sold out</p><p class=price>2 for <i>$0</i></p></div>
<div class=q><ul><li>1 and 2<ul><li>3</ul>4</li><li>5</ul></div>
<table><tbody><tr><td>x</table><script>{"ids": [1, 2]}</script><script>{"ids": [3]}</script>"""
API = '{"items": [{"price": "$5"}, {"price": null}, {"price": "7 €"}], "tag": "one"}'
FEED = "<rss><item><category>a</category><category>b</category></item><item/></rss>"


def values_of(field, page=PAGE, each=None):
    return [row["f"] for row in extract(page.encode(), None, {"f": field}, base_url="https://s.example/", each=each)]


@pytest.mark.parametrize(
    "selector",
    ["a.tag::text", "li::text", "li ::text", "ul li *::text", "b, i", "p::attr(class)", "tbody", "//li/text()", "nav"],
)
def test_matches_equal_those_of_getall(selector):
    page = parsel.Selector(PAGE.replace("<td>x<", "<td>x</td></tr></tbody><"))
    matches = (page.xpath if selector.startswith("/") else page.css)(selector).getall()
    assert values_of(f"{selector} all:") == [[text.strip() for text in matches if text.strip()]]


@pytest.mark.parametrize(
    ("field", "page", "expected"),
    [
        ("a[href] text: all:", PAGE, ["cedar", "delta"]),
        ("a[href] all: text:", PAGE, ["cedar", "delta"]),
        ("a::attr(href) all:", PAGE, ["https://s.example/t/1", "https://s.example/t/2"]),
        (".price:nth-of-type(-n+2) number:. all:", PAGE, [1299.5, None]),
        (r"li::text regex:\d number: all:", PAGE, [1, 2, 3, 4, 5]),
        ("td number: all:", "<table><td>1<td>n/a<td><td>3", [1, None, None, 3]),
        ("json:years number: all:", '{"years": ["1", null, 3]}', [1, None, 3]),
        (r"li::text all: regex:(\d) and", PAGE, ["1"]),
        ("script::text json:ids all:", PAGE, [1, 2, 3]),
        ("a:not(.x, .y)::text all:", PAGE, ["cedar", "ta"]),
        ("count(//li) all:", PAGE, ["3"]),
        ("json:items[*].price number: all:", API, [5, 7]),
        ("json:tag all:", API, ["one"]),
        ("json:missing all:", API, []),
        ("category::text all:", FEED, ["a", "b"]),
    ],
)
def test_filters_apply_to_each_match(field, page, expected):
    assert values_of(field, page) == [expected]


def test_each_row_has_its_own_list():
    assert values_of("a::text all:", each=".q") == [["cedar", "ta"], []]
    assert values_of("category::text all:", FEED, each="item") == [["a", "b"], []]
    assert values_of("json:@", each="script::text json:ids all:") == [1, 2, 3]


def test_empty_list_counts_as_missing():
    assert not is_found(*values_of(".price regex:free all:"))


@pytest.mark.parametrize(("field", "each"), [("a all:,", None), ("a", ".q all:")])
def test_misuse_is_rejected(field, each):
    with pytest.raises(MalformedInput):
        check_selectors({"f": field}, each=each)
