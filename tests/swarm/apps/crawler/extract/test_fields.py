"""Field sources and filters: JSON, regular expressions, JSON-LD, links and Markdown."""

from __future__ import annotations

import functools
import json
import sys
from typing import Any

import pytest

from swarm.apps.crawler.extract.parse import check_selectors, extract
from swarm.apps.crawler.extract.row_schema import read_schema
from swarm.apps.crawler.parsing.parser import open_parser
from swarm.content.capture import Capture, TaskFailed
from swarm.errors import MalformedInput

URL = "https://tea.example/green?x=1"
JSON_BODY = json.dumps({"items": [{"name": "Sencha", "price": 4.2}, {"name": "Bancha", "price": 0}], "next": None})
PAGE = """<!doctype html><base href="/all/"><h1>Green tea</h1><p class=price>EUR 4.20 each</p>
<a href="uji" rel="next  nofollow"><img src=x> From <b>Uji</b></a><a name=top>up</a>
<script id=__NEXT_DATA__ type="application/json">{"props": {"title": "Sencha"}}</script>
<script>var state = {"user": {"name": "Ann"}};</script>"""


def extract_field(page: str, selector: str, **options: Any) -> Any:
    (record,) = extract(page.encode(), "utf-8", {"field": selector}, base_url=URL, **options)
    return record["field"]


def capture_of(page: str) -> Capture:
    return Capture(url=URL, final_url=URL, status=200, headers={}, body=page.encode(), charset=None, took_s=0.1)


@pytest.mark.parametrize(
    ("selector", "value"),
    [
        (".price::text regex:[0-9.]+", "4.20"),
        (".price::text regex:([A-Z]+) ([0-9.]+)", "EUR"),
        (".price::text regex:(?:USD (.+)|EUR (.+))", "4.20 each"),
        (".price::text regex:USD", None),
        ("normalize-space(//h1) regex:\\w+$", "tea"),
        ("a::attr(href) regex:[^/]+$", "uji"),
        (".none::text regex:.", None),
        ("#__NEXT_DATA__::text json:props.title", "Sencha"),
        ("#__NEXT_DATA__::text json:", {"props": {"title": "Sencha"}}),
        ("html regex:state = (\\{.*?\\}); json:user.name", "Ann"),
        ("links:", [{"url": "https://tea.example/all/uji", "text": "From Uji", "rel": "next nofollow"}]),
        ("links:[?contains(rel, 'next')].url | [0]", "https://tea.example/all/uji"),
        ("json:items", None),
        ("//a[@rel='json: x']", None),
    ],
)
def test_filters_and_sources(selector: str, value: Any) -> None:
    assert extract_field(PAGE, selector) == value


@pytest.mark.parametrize(
    ("selector", "value"),
    [
        ("json:items[0].name", "Sencha"),
        ("json:items[1].price", 0),
        ("json:length(items)", 2),
        ("json:length(next)", None),
        ("json:items[?contains(name, `1`)]", None),
        ("json:items[::0]", None),
        ("json:items[0].name regex:^S", "S"),
        ("json: regex:next", "next"),
    ],
)
def test_json_values_keep_their_types(selector: str, value: Any) -> None:
    assert extract_field(JSON_BODY, selector, content_type="application/json") == value


def test_json_lines_are_a_list() -> None:
    assert extract_field('{"a": 1}\r\n{"a": 2}\r\n', "json:[*].a") == [1, 2]


def test_json_list_yields_one_record_per_item() -> None:
    fields = {"name": "json:name", "price": "json:price"}
    assert extract(JSON_BODY.encode(), None, fields, base_url=URL, each="json:items") == [
        {"name": "Sencha", "price": 4.2},
        {"name": "Bancha", "price": 0},
    ]
    assert extract(JSON_BODY.encode(), None, {"all": "json:"}, base_url=URL, each="json:items[].name") == [
        {"all": "Sencha"},
        {"all": "Bancha"},
    ]
    assert extract(JSON_BODY.encode(), None, fields, base_url=URL, each="json:nothing") == []
    (row,) = extract(PAGE.encode(), None, {"to": "json:url"}, base_url=URL, each="links:")
    assert row == {"to": "https://tea.example/all/uji"}


@pytest.mark.parametrize(
    "script",
    [
        '{"@type": "Product", "name": "Sencha"}',
        '[{"@type": ["Thing", "Product"], "name": "Sencha"}]',
        '{"@graph": [{"@type": "WebPage"}, {"@type": "https://schema.org/Product", "name": "Sencha"}]}',
        '{"@type": "WebPage", "mainEntity": {"@type": "Product", "name": "Sencha"}}',
        '{"@type": "Product", "description": "two\nlines", "name": "Sencha",}',
        '<!-- {"@type": "Product", "name": "Sencha"} -->',
        '//<![CDATA[\n{"@type": "Product", "name": "Sencha"}\n//]]>',
        '{"@type": "Product", "name": "Sencha"};',
        "{&quot;@type&quot;: &quot;Product&quot;, &quot;name&quot;: &quot;Sencha&quot;}",
        '{"@type": "Product", "size": "5" box", "name": "Sencha"}',
        '{"@type": "Product", "sku": 123456789012345678901234567890, "name": "Sencha"',
    ],
)
def test_json_ld_variants_are_indexed_by_type(script: str) -> None:
    page = f'<script type="application/ld+json">nothing</script><script type="application/LD+JSON">{script}</script>'
    assert extract_field(page, "jsonld:Product[0].name") == "Sencha"
    assert "Sencha" in json.dumps(extract_field(page, "jsonld:"))


@pytest.mark.parametrize("page", ["", "null", "[]", '"text"', "1", "{" * 5_000, "[" * 5_000, "{]", "<p>"])
def test_degenerate_json_yields_none(page: str) -> None:
    assert extract_field(page, "json:a.b") is None
    assert extract_field(f"<script type=application/ld+json>{page}</script>", "jsonld:Product[0]") is None


def test_depth_of_malformed_json_is_limited_in_every_process() -> None:
    assert extract_field("[" * 150 + "7," + "]" * 150, "json:") is not None
    assert extract_field("[" * 250 + "7," + "]" * 250, "json:") is None


@pytest.mark.slow
async def test_main_content_is_converted_to_markdown(monkeypatch: pytest.MonkeyPatch) -> None:
    story = "It is steamed at once, so that it stays green, and rolled until it looks like needles. " * 3
    page = f"<nav><a href=/>Home</a></nav><main><h1>Sencha</h1><p>{story}<a href=/uji>Uji</a><ul><li>50 g</ul></main>"
    fields = {"text": "markdown:", "title": "markdown: regex:# (.*)"}
    capture = capture_of(page)
    async with open_parser(max_processes=1) as parser:
        extracted = json.loads((await parser.extract(capture, fields)).records)
        monkeypatch.setitem(sys.modules, "trafilatura", None)  # simulate a missing extra
        with pytest.raises(TaskFailed, match="markdown extra is not installed"):
            await parser.extract(capture, fields)

    markdown = extracted["text"]
    assert markdown.startswith("# Sencha\n")
    assert "[Uji](https://tea.example/uji)" in markdown
    assert "- 50 g" in markdown
    assert "Home" not in markdown
    assert extracted["title"] == "Sencha"


@pytest.mark.slow
async def test_heading_outside_main_content_is_included_once() -> None:
    tea = "<h1>Green <b>tea</b></h1>"
    story = f"<h2>Leaves</h2><p>{'They are steamed at once, and rolled until they look like needles. ' * 4}"
    above, within = f"<header>{tea}</header><main>{story}</main>", f"<main>{tea}{story}</main>"
    async with open_parser(max_processes=1) as parser:
        extracted = [
            json.loads((await parser.extract(capture_of(page), {"text": "markdown:"})).records)["text"]
            for page in (above, within, f"<h1>Shop</h1>{above}")
        ]

    assert extracted[0].startswith("# Green tea\n\n## Leaves\n")
    assert extracted[1].count("Green") == 1
    assert "Shop" not in extracted[2]  # with several h1 elements, the title is ambiguous


@pytest.mark.parametrize(
    ("selector", "each"),
    [
        ("json:items[", None),
        ("json:nonsense(items)", None),
        ("json:items[?nonsense(name)]", None),
        ("h1::text regex:(", None),
        ("h1[ regex:a", None),
        ("markdown:title", None),
        ("h1::text", "json:items"),
    ],
)
def test_invalid_field_is_named_in_the_error(selector: str, each: str | None) -> None:
    with pytest.raises(MalformedInput, match="'price'"):
        check_selectors({"price": selector}, each=each)


@pytest.mark.parametrize(
    ("record", "price", "detail"),
    [
        ({"price": "4.20", "name": None}, 4.2, None),
        ({"price": "-3", "name": "x"}, -3, "price: -3 is less than the minimum of 0"),
        ({"price": "4,20"}, "4,20", 'price: "4,20" is not of type "number"'),
        ({"price": "007"}, "007", 'price: "007" is not of type "number"'),
        ({"price": None}, None, 'price: null is not of type "number"'),
        ({"name": "x"}, None, '"price" is a required property'),
    ],
)
def test_numbers_are_converted_before_validation(record: dict[str, Any], price: object, detail: str | None) -> None:
    schema = {
        "properties": {"price": {"type": "number", "minimum": 0}, "name": {"type": "string"}},
        "required": ["price"],
    }
    validated = read_schema(schema).validate(record)

    assert validated.get("price") == price
    assert validated.get("_detail") == detail
    assert ("_reason" in validated) == (detail is not None)


@pytest.mark.parametrize(
    "schema",
    [
        {"$ref": "file:///etc/hostname"},
        {"$schema": "http://127.0.0.1:9/"},
        {"title": "x" * 20_000},
        functools.reduce(lambda inner, _: {"not": inner}, range(1_000), {}),
    ],
)
def test_oversized_or_external_schema_is_rejected(schema: dict[str, Any]) -> None:
    with pytest.raises(MalformedInput, match="schema"):
        read_schema(schema)


def test_row_selector_cannot_return_text() -> None:
    with pytest.raises(MalformedInput, match="'each'"):
        check_selectors({"price": "json:price"}, each="h1::text regex:a")


@pytest.mark.parametrize(
    ("script", "value"),
    [
        ("var s = {ok: !0, no: !1}", {"ok": True, "no": False}),
        (
            "s = {a: 1+2, b: f(3, 4), c: void 0, d: 'x' + y, e: .5}",
            {"a": None, "b": None, "c": None, "d": None, "e": 0.5},
        ),
        ('window["s"] = {a: "x", b, /* c */ d: [1,],};', {"a": "x", "d": [1]}),
        ('{"a": "the "best", they say", "b": 1}', {"a": 'the "best", they say', "b": 1}),
        ('{"a": "x" "b": 1,299.00}', {"a": "x", "b": None}),
        ("s = {id: 12345678901234567890}", {"id": 12345678901234567890}),
        ('{"a": 1250, "b": 12', {"a": 1250, "b": None}),
        ('{"a": "x", "b": "Sen', {"a": "x", "b": None}),
        ("s = {a: '\\ud83c\\udf75'}", {"a": "🍵"}),
    ],
)
def test_malformed_json_gives_the_written_value_or_null(script: str, value: Any) -> None:
    assert extract_field(f"<script>{script}</script>", "script::text json:") == value


def test_a_json_response_is_rejected_wherever_it_is_cut_off() -> None:
    for length in range(2, len(JSON_BODY)):
        with pytest.raises(MalformedInput, match="cut off"):
            extract_field(JSON_BODY[:length], "json:items")


CYCLE = '[{"@type":"C","@id":"#c","by":{"@id":"#a"}},{"@id":"#a","name":"Ann","wrote":{"@id":"#c"}}]'


@pytest.mark.parametrize(
    ("script", "path", "value"),
    [
        ('{"@type":"C","n":"Salt &amp; Pepper"}', "C[0].n", "Salt & Pepper"),
        ('{"@type":"C","n":"?a=1&copy=2"}', "C[0].n", "?a=1&copy=2"),
        ('{"@type":"C","n":1}{"@type":"C","n":2}', "C[].n", [1, 2]),
        ('<![CDATA[{"@type":"C","n":1}]]>', "C[].n", [1]),
        ('{"@type":"C","n":1,"@graph":[{"@type":"C","n":2}]}', "C[].n", [1, 2]),
        (CYCLE, "C[0].by.name", "Ann"),
        (CYCLE, "C[0].by.wrote.by.name", "Ann"),
        (CYCLE, "C[0].by", {"@id": "#a"}),
    ],
)
def test_common_forms_of_linked_data_are_read(script: str, path: str, value: Any) -> None:
    assert (
        extract_field(f'<script type="application/ld+json; charset=utf-8">{script}</script>', f"jsonld:{path}") == value
    )
