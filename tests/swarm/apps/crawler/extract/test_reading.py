"""All extractors read a page as a browser shows it."""

from __future__ import annotations

from typing import Any

import pytest

from swarm.apps.crawler.extract.html_tree import HtmlPage
from swarm.apps.crawler.extract.links import extract_links
from swarm.apps.crawler.extract.parse import extract

pytestmark = pytest.mark.filterwarnings("ignore:SOCKS support in urllib3")  # on importing trafilatura

EARLY = "The leaves are steamed at once, so that they stay green, and rolled until they look like needles. " * 3
LATE = "Pour the water when it has cooled a little, and wait for one minute before you serve the first cup. " * 3
ARTICLE = "<html><meta property=og:type content=article><main><article><h1>Tea</h1><p>By Ann Lee, 1 May 2024</p>"


def read_rows(page: str, each: str | None = None, **fields: str) -> list[dict[str, Any]]:
    return extract(page.encode(), "utf-8", fields, base_url="http://site/teas/sencha", each=each)


def read(page: str, field: str, each: str | None = None) -> Any:
    return read_rows(page, each, value=field)[0]["value"]


def pending(number: int, fallback: str = "<p>Loading</p>") -> str:
    return f'<!--$?--><template id="B:{number}"></template>{fallback}<!--/$-->'


def late(number: int, content: str) -> str:
    return f'<div hidden id="S:{number}">{content}</div><script>$RC("B:{number}","S:{number}")</script>'


@pytest.mark.parametrize(
    ("field", "each"),
    [("article text:", None), ("string(//article)", None), ("markdown:", None), ("auto:text", "auto:article")],
)
def test_the_streamed_part_of_an_article_is_read(field: str, each: str | None) -> None:
    page = f"{ARTICLE}<p>{EARLY}</p>{pending(0)}</article></main>"
    text = read(page + "<div hidden><p>Secret</p></div>" + late(0, f"<p>{LATE}</p>"), field, each)
    assert " ".join(text.split()).endswith(EARLY + LATE.strip())


@pytest.mark.parametrize(
    ("main", "rest", "text"),
    [
        (f"a{pending(0)}d", late(0, f"b{pending(1)}") + late(1, "c"), "abcd"),
        (f"a{pending(0, f'x{pending(1)}y')}c", late(0, "b") + late(1, "z"), "abc"),
        (
            pending(0),
            '<div hidden id="S:0">a<template id="P:1"></template>c</div><div hidden id="S:1">b</div>'
            '<script>$RS("S:1","P:1");$RR("B:0","S:0",[["/a.css","high"]])</script>',
            "abc",
        ),
        (pending(0), '<div hidden id="S:0">a<template id="P:1"></template></div>', "Loading"),
        ('a<template id="B:0"></template>c', late(0, "b"), "abc"),
        ("a", late(0, pending(0)), "a"),
        ("a", late(0, f"b{pending(1)}{late(1, pending(0))}"), "a"),
        (pending(0), late(1, "b") + late(0, f"a{pending(1)}"), "ab"),
    ],
    ids=["nested", "in-fallback", "segment", "failed", "minified", "circular", "circular-nested", "inner-first"],
)
def test_streamed_parts_are_placed_as_react_places_them(main: str, rest: str, text: str) -> None:
    assert read(f"<main>{main}</main>{rest}", "main text:") == text


@pytest.mark.parametrize("kind", "PB")
def test_a_long_chain_of_streamed_parts_is_placed(kind: str) -> None:
    count = 5000  # moving each part again with its predecessor takes minutes
    parts = [late(number, f'a<template id="{kind}:{number + 1}"></template>') for number in range(count)]
    page = f'<main><template id="{kind}:0"></template></main>{"".join(reversed(parts))}'
    assert read(page, "main text:") == "a" * count


def test_streamed_rows_join_their_table() -> None:
    page = (
        f"<table><thead><tr><th>Name<th>Stock<tbody>{pending(0, '<tr><td>Loading<td></tr>')}</table>"
        '<table hidden><tbody id="S:0"><tr><td>Tea<td>4<tr><td>Pot<td>2</table><script>$RC("B:0","S:0")</script>'
    )
    assert read_rows(page, "auto:table", Name="auto:Name") == [
        {"_table": 1, "Name": "Tea", "Stock": "4"},
        {"_table": 1, "Name": "Pot", "Stock": "2"},
    ]
    assert len(read(page, "table all:")) == 1


def test_the_links_of_a_fallback_are_still_followed() -> None:
    page = f"<main>{pending(0, '<p><a href=/all>All teas</a></p>')}</main>{late(0, '<a href=/sencha>Sencha</a>')}"
    links = extract_links(HtmlPage(page), "", b"", url="http://site/").links
    assert set(links) == {"http://site/all", "http://site/sencha"}
    assert read(page, "body text:") == "Sencha"


@pytest.mark.parametrize(
    ("content", "field", "value"),
    [
        ("$<!-- -->9.11", "p::text", "$9.11"),
        ("$<!-- -->9.11", "//p/text()", "$9.11"),
        ("$<!-- -->9<!-- -->.11<b>each</b>", "p ::text all:", ["$9.11", "each"]),
        ("Ann<!-- --> <!-- -->Lee", "p::text", "Ann Lee"),
        ("<!--[-->K-<!--]--><!--[-->1003<!--]-->", "p::text", "K-1003"),
        ("$<!-- -->9.11", "//p/text()[2]", "9.11"),
        ("Price: <!--price-->9.11", "//comment()/following-sibling::text()", "9.11"),
        ("a<!-- id 7 -->b", r"p regex:id (\d)", "7"),
        ("<script>a<!-- -->b</script>", "script::text", "a<!-- -->b"),
    ],
)
def test_comments_do_not_divide_text(content: str, field: str, value: Any) -> None:
    assert read(f"<p>{content}</p>", field) == value


@pytest.mark.parametrize("attribute", ["class=sku", ""])
def test_a_divided_sku_is_read_whole(attribute: str) -> None:
    page = f"<h1>Tea</h1><p class=price>$<!-- -->9.11<p {attribute}>SKU: K-<!-- -->1003</p><button>Add to cart</button>"
    assert read(page, "auto:sku", "auto:product") == "K-1003"


@pytest.mark.parametrize(
    ("classes", "is_visible"),
    [
        ("raw-content tw-hidden", False),
        ("column hidden", False),
        ("d-none", False),
        ("flex md:hidden", False),
        ("hidden md:flex-row", False),
        ("hidden code-block print:block d-print-block", False),
        ("hidden md:block", True),
        ("hidden wide:u-flex", True),
        ("hidden min-[900px]:[display:block]", True),
        ("hidden lg-flex", True),
        ("u-hidden u-block@wide", True),
        ("d-none d-desktop-block", True),
        ("hidden lg:table-row", True),
        ("d-none d-md-inline", True),
        ("overflow-hidden hidden-xs max-md:hidden", True),
    ],
)
def test_extractors_agree_on_what_a_class_hides(classes: str, is_visible: bool) -> None:
    word = f'<span class="{classes}"> Extra</span>'
    prose = f"{ARTICLE}<p>{EARLY}{word}</p><p>{LATE}</p></article></main>"
    cards = "".join(f"<li><h2><a href=/{number}>Green tea {number}{word}</a></h2>" for number in range(9))
    texts = [
        read(prose, "article text:"),
        read(prose, "markdown:"),
        read(prose, "auto:text", "auto:article"),
        read(f"<table><tr><th>A<th>B<tr><td>a{word}<td>b</table>", "auto:A", "auto:table"),
        read(f"<ul>{cards}</ul>", "auto:title", "auto:list"),
    ]
    assert ["Extra" in text for text in texts] == [is_visible] * len(texts)


@pytest.mark.parametrize(
    ("cell", "text", "number"),
    [
        ("$19<sup>99</sup>", "$19.99", 19.99),
        ("1.299<sup>95</sup> €", "1.299,95 €", 1299.95),
        ("$19<span class=cents>99</span>", "$19.99", 19.99),
        ("19<span class=cents>99</span>", "19.99", 19.99),
        ("19<sup class=cents>99</sup> per kg", "19.99 per kg", 19.99),
        ("<p class='hidden sm:line-clamp-2'>7 cups</p>", "7 cups", 7),
        ("10<sup>3</sup>", "10^3", None),
        ("250<sup>9</sup>", "250^9", 250),
        ("25 m<sup>2</sup>", "25 m2", 25),
        ("<del>$20</del> $15", "$15", 15),
        ("<span class=sortkey>0007</span>1.5", "1.5", 1.5),
        ("<input value=12> kg", "12 kg", 12),
        ("$5 <input value=1>", "$5", 5),
        ("<input value=1> <b>$</b>5", "$5", 5),
        ("<p>5 €</p> <form> <select><option>1</select></form>", "5 €", 5),
        ("$5 <select><option>Large</select>", "$5 Large", 5),
        ("$<input value=5>", "$ 5", 5),
        ("<input type=hidden value=7><input type=submit value=8>", None, None),
        ("<select><option>1<option selected>2<option>3</select>", "2", 2),
        ("<select><option>1<option>2</select>", "1", 1),
    ],
)
def test_a_cell_agrees_with_the_filters(cell: str, text: str | None, number: float | None) -> None:
    page = f"<table><tr><th>Tea<th>Price<tr><td>Sencha<td class=price>{cell}</table>"
    (row,) = read_rows(page, "auto:table", auto="auto:Price number:", text=".price text:", number=".price number:")
    assert (row["Price"], row["text"] or None, row["auto"], row["number"]) == (text, text, number, number)


@pytest.mark.parametrize(
    ("content", "number"),
    [
        ("<input value=1> $5", 5),
        ("<span class=sr-only>Row 3</span> 45", 45),
        ("<span class=sr-only>4.5 out of 5</span> (120 reviews)", 4.5),
        ("<i aria-hidden=true>★★★★</i><span class=sr-only>4.5 out of 5</span>", 4.5),
    ],
)
def test_form_values_and_labels_give_way_to_a_printed_number(content: str, number: float) -> None:
    assert read(f"<p>{content}</p>", "p number:") == number


@pytest.mark.parametrize(
    ("content", "text"),
    [
        ("<table><tr><td>$5<td><input value=2><td>$10</table>", "$5 2 $10"),
        ("Page <input value=2> of 10", "Page 2 of 10"),
        ("<input value=1><input value=5><input value=2024>", "1 5 2024"),
    ],
)
def test_a_form_value_is_kept_where_it_cannot_be_misread(content: str, text: str) -> None:
    assert read(f"<div>{content}</div>", "div text:") == text


def test_an_article_has_no_line_numbers_and_keeps_exponents_apart() -> None:
    code = "<table><tr><td class=gutter><pre>1<br>2</pre><td><pre>boil()\npour()</pre></table>"
    page = f"{ARTICLE}<p>{EARLY}It takes 10<sup>3</sup> leaves.</p>{code}<p>{LATE}</p></article></main>"
    assert "10^3 leaves.\n\nboil()\npour()\n\nPour" in read(page, "auto:text", "auto:article")


@pytest.mark.parametrize("each", ["tr", "//tr", "auto:table"])
def test_a_field_that_counts_text_nodes_does_not_divide_the_others(each: str) -> None:
    page = "<table><thead><tr><th>Tea<th>Price</thead><tr><td>Sencha<td class=price>$<!-- -->9.11</table>"
    row = read_rows(page, each, whole=".price::text", amount="./td[2]/text()[2]")[-1]
    assert (row["whole"], row["amount"]) == ("$9.11", "9.11")


def test_a_page_that_a_script_reveals_is_read() -> None:
    assert read("<div class=hidden><main>Tea<p class=hidden>Menu</p></main></div>", "body text:") == "Tea"
