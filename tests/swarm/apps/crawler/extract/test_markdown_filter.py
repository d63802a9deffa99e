"""``markdown:`` after a selector."""

from __future__ import annotations

import pytest

from swarm.apps.crawler.extract.parse import check_selectors, extract
from swarm.errors import MalformedInput

pytestmark = pytest.mark.filterwarnings("ignore:SOCKS support in urllib3")  # on importing trafilatura

PAGE = (
    "<title>Shop</title><base href=/tea/><main><h1>Tea</h1><nav><a href=pots>Pots</a></nav><p hidden>Sold out</p>"
    "<script>track()</script></main><table><tr><th>Kind<th>Price</table>"
    "<div class=card><b>Sencha</b></div><div class=card></div><div class=card><i>Matcha</i></div><h2>List&lt;T&gt;</h2>"
)
MAIN = "# Tea\n\n[Pots](http://site/tea/pots)\n\nSold out"


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("main markdown:", MAIN),
        ("//main markdown:", MAIN),
        ("html markdown: regex:.*", "# Tea"),
        ("nav markdown:", "[Pots](http://site/tea/pots)"),
        ("tr markdown:", "| Kind | Price |\n| --- | --- |"),
        ("th markdown:", "Kind"),
        (".card markdown: all:", ["**Sencha**", "*Matcha*"]),
        ("h2::text markdown:", "List<T>"),
        ("article markdown:", None),
    ],
)
def test_selected_element_is_converted_whole(field: str, value: object) -> None:
    assert extract(PAGE.encode(), "utf-8", {"text": field}, base_url="http://site/") == [{"text": value}]


def test_each_row_is_converted() -> None:
    rows = extract(PAGE.encode(), "utf-8", {"text": ". markdown:"}, base_url="http://site/", each=".card")
    assert [row["text"] for row in rows] == ["**Sencha**", None, "*Matcha*"]


@pytest.mark.parametrize(
    ("body", "field"),
    [
        ('{"html": "<b>Tea</b>"}', "json:html css:body markdown:"),
        ('<?xml version="1.0"?><rss><description>&lt;b>Tea&lt;/b></description></rss>', "description::text markdown:"),
    ],
)
def test_embedded_html_is_converted(body: str, field: str) -> None:
    assert extract(body.encode(), "utf-8", {"text": field}, base_url="http://site/") == [{"text": "**Tea**"}]


@pytest.mark.parametrize("field", ["json:html markdown:", "main text: markdown:", "main markdown: markdown:"])
def test_filter_must_follow_a_selector(field: str) -> None:
    with pytest.raises(MalformedInput, match="must directly follow a selector"):
        check_selectors({"text": field})
