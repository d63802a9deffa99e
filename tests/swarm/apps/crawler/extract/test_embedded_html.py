"""HTML in the strings of a JSON response."""

import pytest

from swarm.apps.crawler.extract.parse import check_selectors, extract
from swarm.errors import MalformedInput

BODY = rb"""{"html": "<h2 class=\"t\"><a href=\"\/d\/3\">Caf\u00e9 3<\/a><\/h2>", "page": 2,
    "rows": ["<tr><td>1</td></tr>", "<tr><td>2</td></tr>"], "posts": [{"body": "<p>a</p><p>b</p>"}, {"body": null}]}"""


@pytest.mark.parametrize(
    ("each", "field", "values"),
    [
        ("json:html css:h2.t", "a text:", ["Café 3"]),
        ("json:html css:h2", "a::attr(href)", ["https://site.test/d/3"]),
        ("json:html css:h2", "json:page", [2]),
        ("json:rows css:tr", "td number:", [1, 2]),
        ("json:posts", "json:body css:p::text all:", [["a", "b"], []]),
        (None, "json:html css://a/text() regex:[0-9]", ["3"]),
        (None, "json:{a: page, css: page}", [{"a": 2, "css": 2}]),
        (None, "body::text json:page", [2]),
        ("h2", "a text:", []),
    ],
)
def test_only_css_after_a_query_selects_elements(each, field, values):
    rows = extract(BODY, None, {"value": field}, base_url="https://site.test/more", each=each)
    assert [row["value"] for row in rows] == values


@pytest.mark.parametrize(
    ("each", "field", "message"),
    [
        ("json:html", "a::text", "json:KEY css:SELECTOR"),
        (None, "json:html css:json:a", "must be followed by one CSS or XPath selector"),
        (None, "headers:etag", "only to find the next page"),
    ],
)
def test_misplaced_selector_is_refused(each, field, message):
    with pytest.raises(MalformedInput, match=message):
        check_selectors({"value": field}, each=each)
