"""Selectors over HTML."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.apps.crawler.extract.parse import MAX_PAGE_BYTES, MAX_RECORDS, check_selectors, extract
from swarm.errors import MalformedInput

PAGE = b"""<html><head><title> Books </title></head><body>
<h1 class="top">All <b>books</b></h1>
<article><h3><a href="one.html" title="One">1</a></h3><p class="price">&pound;1.50</p><img src="/i/1.png"></article>
<article><h3><a href="../two.html" title="Two">2</a></h3></article>
</body></html>"""
URL = "https://books.example/shop/index.html"


def extract_one(selector: str, page: bytes = PAGE, charset: str | None = "utf-8") -> str | None:
    (record,) = extract(page, charset, {"value": selector}, base_url=URL)
    return record["value"]


@pytest.mark.parametrize(
    ("selector", "value"),
    [
        ("title::text", "Books"),
        ("h1::text", "All"),
        ("h1", '<h1 class="top">All <b>books</b></h1>'),
        ("h1::attr(class)", "top"),
        ("//h1/b/text()", "books"),
        ("string(//h1)", "All books"),
        ("normalize-space(//article[2])", "2"),
        ("h1 ::text", "All"),
        ("b::text, h1::text", "All"),
        ("(//article)[2]//a/@title", "Two"),
        ("./body/h1/@class", "top"),
        ("h7::text", None),
        ("p.price::text", "£1.50"),
    ],
)
def test_a_selector_gives_its_first_match_or_none(selector: str, value: str | None) -> None:
    assert extract_one(selector) == value


def test_xpath_numbers_and_booleans_are_strings() -> None:
    assert extract_one("count(//article)") == extract_one("(count(//article))") == "2"
    assert extract_one("count(//article) div 4") == "0.5"
    assert extract_one("(count(//article) = 2)") == "1"


def test_each_gives_a_record_for_each_match_with_selectors_relative_to_it() -> None:
    records = extract(
        PAGE,
        None,
        {"title": "a::attr(title)", "price": "p.price::text", "link": "a::attr(href)", "image": "./img/@src"},
        base_url=URL,
        each="article",
    )
    assert records == [
        {
            "title": "One",
            "price": "£1.50",
            "link": "https://books.example/shop/one.html",
            "image": "https://books.example/i/1.png",
        },
        {"title": "Two", "price": None, "link": "https://books.example/two.html", "image": None},
    ]


ROWS = b"""<h2>Page</h2><p>before</p>
<div class=row><h2>One</h2><p>a <b>1</b></p><dl><dt>x<dd>y</dl></div><div class=row><p>b</p></div>"""


@pytest.mark.parametrize(
    ("selector", "values"),
    [
        ("//h2/text()", ["One", None]),
        ("(//p)[1]/text()", ["a", "b"]),
        ("string(//h2)", ["One", ""]),
        ("normalize-space(//p)", ["a 1", "b"]),
        ("normalize-space(.)", ["Onea 1xy", "b"]),
        ("count(//p | //h2)", ["2", "1"]),
        ("/p/text()", ["a", "b"]),
        ("@class", ["row", "row"]),
        ("//p[//h2]/text()", ["a", "b"]),
        ("./ancestor::html//h2/text()", ["Page", "Page"]),
        ("body p::text", [None, None]),
        ("div p::text", ["a", "b"]),
        ("div > dl > dt::text", ["x", None]),
        ("dt + dd::text", ["y", None]),
        ("::text", ["One", "b"]),
        ("::attr(class)", ["row", "row"]),
    ],
)
def test_row_selectors_are_relative_to_the_row(selector: str, values: list[str | None]) -> None:
    for each in (".row", "//div[@class='row']"):
        records = extract(ROWS, None, {"value": selector}, base_url=URL, each=each)
        assert [record["value"] for record in records] == values


TABLES = b"""<table id=a><tr><td>1<td>one</table><table id=b><tbody><tr><td>2</table>
<script>"<tbody><tr>"</script>"""


@pytest.mark.parametrize(
    ("selector", "value"),
    [
        ("#a > tr > td::text", "1"),
        ("#a > tbody > tr > td::text", "1"),
        ("//table[1]/tr/td[2]/text()", "one"),
        ("//table[1]/tbody/tr/td[2]/text()", "one"),
        ("#b > tr > td::text", None),
        ("#b > tbody > tr > td::text", "2"),
        ("script::text", '"<tbody><tr>"'),
        ("#b", '<table id="b"><tbody><tr><td>2</td></tr></tbody></table>'),
    ],
)
def test_rows_are_found_with_and_without_the_tbody_that_browsers_add(selector: str, value: str | None) -> None:
    assert extract_one(selector, TABLES) == value


@pytest.mark.parametrize(
    ("page", "selector", "value"),
    [
        (b"<h1>a</h1></body></html><p>after</p>", "p::text", "after"),
        (b"<h1>a</h1></body></html><p>after</p>", "//p/text()", "after"),
        (b"<html><p class=Price>quirks", ".price::text", None),
        (b"<template><p>{{name}}</p></template><p>Anna", "p::text", "Anna"),
        (b"<template><p>{{name}}</p></template><p>Anna", "template p::text", "{{name}}"),
        (b"<template><p>{{name}}</p></template><p>Anna", "//template/p/text()", "{{name}}"),
        (b"<p><noscript><img src=/a.png></noscript>", "noscript img::attr(src)", "https://books.example/a.png"),
        (b"<head><noscript><img src=p></noscript><meta content=A>", "head > meta::attr(content)", "A"),
        (b"<head><noscript><img src=p></noscript><meta content=A>", "/html/head/meta/@content", "A"),
        (b"<head><noscript><img src=/p></noscript><meta content=A>", "img::attr(src)", "https://books.example/p"),
        (b"<tr><td>later</td></tr>", "tr > td::text", "later"),
        (b"<picture><source srcset=a><img alt=A></picture>", "picture > img::attr(alt)", "A"),
        (b"<picture><source srcset=a><img alt=A></picture>", "//picture/img/@alt", "A"),
        (b"<a href=x><table><tr><td>in a link</table></a>", "a td::text", "in a link"),
        (b"<svg viewBox='0 0 1 1'><linearGradient id=g /></svg>", "linearGradient::attr(id)", "g"),
        (b"<svg viewBox='0 0 1 1'><linearGradient id=g /></svg>", "//svg/@viewbox", "0 0 1 1"),
        (b"<p>a &copy &amp;lt; &#8364;&#128;&notit;", "p::text", "a © &lt; €€¬it;"),
        (b"<div><div>inner</div>outer</div>", "div::text", "inner"),
        (b"<p>a<p>b", "p:contains(b)::text", "b"),
        (b"<p>a<p><b>b</b>c", "p:has(b)::text", "c"),
        (b"<p><!-- a--b- -->c", "//comment()", "<!-- a- -b- -->"),
        (b"<o:p>office</o:p>", "o\\:p::text", "office"),
        (b"<frameset><frame src=/menu.html></frameset>", "frame::attr(src)", "https://books.example/menu.html"),
        (b"<input type=TEXT value=a><input type=text value=b>", "[type=text]::attr(value)", "b"),
        (b'<p a"b=1 @click=x>p', "//p/text()", "p"),
    ],
)
def test_a_page_is_read_as_browsers_read_it(page: bytes, selector: str, value: str | None) -> None:
    assert extract_one(selector, page) == value


def test_each_without_a_match_gives_no_record() -> None:
    assert extract(PAGE, None, {"title": "a::text"}, base_url=URL, each="section") == []


def test_base_href_is_used_for_relative_urls() -> None:
    page = b'<base href="/elsewhere/"><a href="x">'
    assert extract_one("a::attr(href)", page) == "https://books.example/elsewhere/x"


def test_invalid_url_is_returned_unchanged() -> None:
    assert extract_one("a::attr(href)", b'<a href="http://[">') == "http://["


@pytest.mark.parametrize(
    ("page", "charset"),
    [
        ("<p>Zürich".encode("latin-1"), "iso-8859-1"),
        ("<p>Zürich".encode(), "utf-8"),
        ("<p>Zürich".encode(), None),
        ("<p>Zürich".encode(), "no-such-charset"),
        ("<meta charset=iso-8859-1><p>Zürich".encode("latin-1"), None),
        ("<p>Zürich".encode("utf-16"), None),
    ],
)
def test_charset_comes_from_header_or_page(page: bytes, charset: str | None) -> None:
    assert extract_one("p::text", page, charset) == "Zürich"


def test_invalid_bytes_become_replacement_characters() -> None:
    assert extract_one("p::text", b"<p>a\xff\xfeb\x00c", "utf-8") == "a��bc"


@pytest.mark.parametrize("page", [b"", b" ", b"\x00", b"<", b"<!--", b"\xff\xfe", b"not html"])
def test_degenerate_page_has_no_match(page: bytes) -> None:
    assert extract_one("h1::text", page) is None


@pytest.mark.parametrize(
    "selector", ["", "h1[", "h1::nonsense", "//h1[", "//x:y()", "no-function(//a)", "/" * 3000, "a" * 3000]
)
def test_invalid_selector_is_named_in_the_error(selector: str) -> None:
    with pytest.raises(MalformedInput, match="'price'"):
        extract(PAGE, None, {"price": selector}, base_url=URL)
    with pytest.raises(MalformedInput, match="'price'"):
        check_selectors({"price": selector})
    with pytest.raises(MalformedInput, match="'each'"):
        check_selectors({"price": "h1::text"}, each=selector)


def test_at_least_one_selector_is_required() -> None:
    check_selectors({"title": "h1::text", "n": "(count(//a))"}, each="//article")
    with pytest.raises(MalformedInput):
        check_selectors({})


@pytest.mark.slow
def test_page_and_record_limits_are_enforced() -> None:
    with pytest.raises(MalformedInput, match="bytes"):
        extract_one("p::text", bytes(MAX_PAGE_BYTES + 1))
    with pytest.raises(MalformedInput, match="records"):
        extract(b"<p>" * (MAX_RECORDS + 1), None, {"x": "(.)"}, base_url=URL, each="p")
    page = b"<div>" + b"<p>x" * 5_000
    with pytest.raises(MalformedInput, match="characters"):
        extract(page, None, {"x": "(ancestor::div)"}, base_url=URL, each="p")


@pytest.mark.parametrize("tag", ["div", "b", "table", "ul><li", "font", "a", "template"])
def test_a_page_with_thousands_of_unclosed_tags_is_read_to_its_end(tag: str) -> None:
    page = f"<h1>top</h1>{f'<{tag}>' * 3_000}<i>end".encode()
    assert extract_one("h1::text", page) == "top"
    assert extract_one("template i::text" if tag == "template" else "i::text", page) == "end"
    assert extract_one("string(//h1)", page) == "top"


@given(st.binary(max_size=300), st.sampled_from([None, "utf-8", "utf-16", "shift_jis", "x"]))
def test_any_bytes_give_a_record(page: bytes, charset: str | None) -> None:
    records = extract(page, charset, {"a": "a::attr(href)", "all": "/*"}, base_url=URL)
    assert len(records) == 1
    assert set(records[0]) == {"a", "all"}


@pytest.mark.parametrize("each", [None, "div", "//div", "div:not(.x, .y)"])
@pytest.mark.parametrize(
    ("selector", "value"),
    [
        ("[class=A i]::text", "12 left"),
        ("p:not(.x,.y)::text", "12 left"),
        (".x:first-of-type::text", "bar"),
        (".x:nth-of-type(1)::text", "bar"),
        (".a:first-of-type", None),
        ("p:nth-child(1 of .a) ::text", "12 left"),
        ("a:not(.x,.y)::attr(href)", "https://books.example/a"),
        ("descendant::p/text()", "bar"),
        ('re:replace(//p,"a","","b")', "bbr"),
        ("(//a/@href)[1]", "https://books.example/a"),
        ('a::attr("href")', "https://books.example/a"),
        ("count(//a/@href)", "1"),
        ("p.a::text", "12 left"),
        ("p:has(i)::text", "12 left"),
    ],
)
def test_selectors_from_browsers_and_parsel_keep_their_meaning(
    selector: str, value: str | None, each: str | None
) -> None:
    page = b"<div><p class=x>bar</p><p class=a> <i class=icon></i> 12 left</p><a href=/a></a></div>"
    check_selectors({"value": selector}, each=each)
    assert extract(page, None, {"value": selector}, base_url=URL, each=each) == [{"value": value}]


def test_browser_only_css_is_rejected_in_xml() -> None:
    with pytest.raises(MalformedInput, match="use XPath"):
        extract_one("item:not(.x, .y)", b"<rss><item/></rss>")
