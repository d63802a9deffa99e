"""The options that decide what is extracted from a page.

The order of the ``SPEC`` options is part of resume keys: add new ones after the existing ones.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Any, Final

from swarm.client.jobs.option_types import ALL, CRAWL, Affects, Kind, Option, Part
from swarm.model import PURPOSES


def _parse_schema(schema: Mapping[str, Any]) -> Mapping[str, Any]:
    from swarm.apps.crawler.extract.row_schema import read_schema

    read_schema(schema)
    return schema


def _parse_link_selector(text: str) -> str:
    from swarm.apps.crawler.extract.pagination import parse_link_selector

    return parse_link_selector(text)


def _parse_browser_selector(text: str) -> str:
    from swarm.apps.crawler.extract.selectors import read_element_css

    if read_element_css("selector", text) is None:
        raise ValueError("must be a CSS selector for elements, without ::text or ::attr()")
    return text


_step_option = partial(Option, part=Part.SPEC, commands=CRAWL, affects=Affects.STEPS)
_render_option = partial(Option, part=Part.SPEC, commands=ALL, affects=Affects.RENDERING)

EXTRACTION: Final = (
    Option(
        "extract",
        Kind.PAIRS,
        Part.SPEC,
        "Extract a field with a CSS or XPath selector. For example: h1::text (direct text), 'h1 text:' (all nested "
        "text), '.price number:' (a number), 'a.tag::text all:' (a list of all matches), a::attr(href) (an "
        "attribute), json:items[0].name (a value in a JSON response).",
        metavar="NAME=SELECTOR",
        short="-e",
        commands=ALL,
        example="title=h1::text",
    ),
    Option(
        "each",
        Kind.TEXT,
        Part.SPEC,
        "Produce one row per matching element. Field selectors are relative to it.",
        metavar="SELECTOR",
        commands=ALL,
        requires="extract",
    ),
    Option(
        "auto",
        Kind.TEXT,
        Part.DERIVED,
        "Extract typed columns without selectors. Pages of another type produce no row. -e adds or overrides a column.",
        commands=ALL,
        choices=("product", "article", "list", "table"),
    ),
    Option(
        "example",
        Kind.PAIRS,
        Part.DERIVED,
        "Learn a field's selector from its value on the first page, and detect repeated rows.",
        metavar="NAME=VALUE",
        commands=("crawl", "try"),
        example="price=12.50",
    ),
    Option("markdown", Kind.FLAG, Part.FIELD, "Extract the main text as Markdown.", commands=ALL),
    Option("jsonld", Kind.FLAG, Part.FIELD, "Extract the page's JSON-LD data.", commands=ALL),
    Option("links", Kind.FLAG, Part.FIELD, "Extract the page's links (url, text and rel).", commands=ALL),
    Option(
        "require",
        Kind.LIST,
        Part.SPEC,
        "Require this field on each page. `crawl` skips pages without it; `submit` marks them as failed. With "
        "--each, one row with a value is enough to keep all of a page's rows; to drop the others, narrow --each, as in "
        "'dt:has(a)'.",
        metavar="NAME",
        commands=ALL,
        requires="extract",
        affects=Affects.PAGES,
    ),
    Option(
        "schema",
        Kind.OBJECT,
        Part.SPEC,
        "Validate rows against this JSON Schema. Invalid rows are reported separately, with the reason.",
        metavar="FILE|JSON",
        commands=ALL,
        parse=_parse_schema,
        example='{"properties": {"price": {"type": "number"}}, "required": ["price"]}',
        requires="extract",
        is_path=True,
    ),
    Option(
        "extract-from",
        Kind.LIST,
        Part.SPEC,
        "Extract rows only from matching paths or URLs, such as '/products/*'. Other pages are still crawled for "
        "links.",
        metavar="GLOB",
        commands=CRAWL,
        affects=Affects.PAGES,
    ),
    Option(
        "purpose",
        Kind.TEXT,
        Part.SPEC,
        "Skip pages whose site opts out of this use, with Content Signals or a TDM reservation.",
        commands=ALL,
        choices=PURPOSES,
        example="ai-input",
    ),
)
STEPS: Final = (
    _step_option(
        "next",
        Kind.TEXT,
        help="Follow only this link to the next page, such as 'li.next a', json:next_url or headers:link.",
        metavar="SELECTOR",
        parse=_parse_link_selector,
        example="li.next a",
        requires="extract",
    ),
    _step_option(
        "next-param",
        Kind.PAIRS,
        help="Request the next page by setting a parameter of the URL or of --body. page=+1 counts until a page is "
        "empty or repeats. cursor=json:next_cursor or headers:X-Cursor copies a value from each response until there "
        "is none.",
        metavar="NAME=+N|SELECTOR",
        example="page=+1",
        requires="extract",
    ),
    _step_option(
        "ignore-total",
        Kind.FLAG,
        help="Do not compare the number of rows with the total that the site declares, if that is only an estimate.",
        requires="extract",
        affects=Affects.OUTPUT,
    ),
    _step_option(
        "detail",
        Kind.TEXT,
        help="Fetch the page that each row links to, and add the --detail-extract fields to the row.",
        metavar="SELECTOR",
        parse=_parse_link_selector,
        example="a::attr(href)",
        requires="detail_extract",
    ),
    _step_option(
        "detail-extract",
        Kind.PAIRS,
        help="Extract a field from the detail page. If that page fails, the field is null and _error has the reason.",
        metavar="NAME=SELECTOR",
        example="sku=.sku::text",
        requires="detail",
    ),
    _step_option(
        "download",
        Kind.LIST,
        help="Save the files that this field links to in files/, next to the output, and add their paths as "
        "FIELD_path.",
        metavar="FIELD",
        requires="extract",
    ),
    _step_option(
        "unique",
        Kind.LIST,
        help="Keep only the first row with each value of this field. Repeat the option to combine fields.",
        metavar="FIELD",
        requires="extract",
        affects=Affects.OUTPUT,
    ),
)
RENDERING: Final = (
    _render_option(
        "render",
        Kind.TEXT,
        help="Run the page's JavaScript in Chromium: never, only where it changes the result (auto), or always.",
        default="never",
        choices=("never", "auto", "always"),
        parse=lambda mode: None if mode == "never" else mode,
        example="always",
    ),
    _render_option(
        "wait-for",
        Kind.TEXT,
        help="Also wait until this CSS selector matches. The page fails if it never does.",
        metavar="SELECTOR",
        parse=_parse_browser_selector,
        example=".results li",
        requires="render",
    ),
    _render_option(
        "scroll",
        Kind.INTEGER,
        help="Scroll to the end of the page until nothing more loads, at most N times.",
        metavar="N",
        bounds=(1, 1_000),
        requires="render",
    ),
    _render_option(
        "click",
        Kind.TEXT,
        help="Click this 'load more' or Next button until it is gone or disabled, or nothing more loads.",
        metavar="SELECTOR",
        parse=_parse_browser_selector,
        example="button.more",
        requires="render",
    ),
    _render_option(
        "max-clicks",
        Kind.INTEGER,
        help="Click at most N times per page.",
        metavar="N",
        default=20,
        bounds=(1, 1_000),
        requires="click",
    ),
    _render_option(
        "screenshot",
        Kind.FLAG,
        help="Save a PNG of each page in files/, next to the output, and add its path as _screenshot.",
        requires="render",
        affects=Affects.OUTPUT,
    ),
)
