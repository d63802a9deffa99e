"""The options that decide what is extracted from a page.

The order of the ``SPEC`` options is part of resume keys: add new ones after the existing ones.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from swarm.jobs.option_types import ALL, CRAWL, Affects, Kind, Option, Part
from swarm.model import PURPOSES


def _parse_schema(schema: Mapping[str, Any]) -> Mapping[str, Any]:
    from swarm.crawler.extract.row_schema import read_schema

    read_schema(schema)
    return schema


def _parse_link_selector(text: str) -> str:
    from swarm.crawler.extract.pagination import parse_link_selector

    return parse_link_selector(text)


def _parse_browser_selector(text: str) -> str:
    from swarm.crawler.extract.selectors import read_element_css

    if read_element_css("selector", text) is None:
        raise ValueError("must be a CSS selector for elements, without ::text or ::attr()")
    return text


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
        worker_label="crawl-options",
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
        worker_label="purpose",
    ),
)
STEPS: Final = (
    Option(
        "next",
        Kind.TEXT,
        Part.SPEC,
        "Follow only this link to the next page, such as 'li.next a', json:next_url or headers:link.",
        metavar="SELECTOR",
        commands=CRAWL,
        parse=_parse_link_selector,
        example="li.next a",
        requires="extract",
        worker_label="steps",
        affects=Affects.STEPS,
    ),
    Option(
        "next-param",
        Kind.PAIRS,
        Part.SPEC,
        "Request the next page by setting a parameter of the URL or of --body. page=+1 counts until a page is empty or "
        "repeats. cursor=json:next_cursor or headers:X-Cursor copies a value from each response until there is none.",
        metavar="NAME=+N|SELECTOR",
        commands=CRAWL,
        example="page=+1",
        requires="extract",
        worker_label="steps",
        affects=Affects.STEPS,
    ),
    Option(
        "ignore-total",
        Kind.FLAG,
        Part.SPEC,
        "Do not compare the number of rows with the total that the site declares, if that is only an estimate.",
        commands=CRAWL,
        requires="extract",
        worker_label="ignore-total",
        affects=Affects.OUTPUT,
    ),
    Option(
        "detail",
        Kind.TEXT,
        Part.SPEC,
        "Fetch the page that each row links to, and add the --detail-extract fields to the row.",
        metavar="SELECTOR",
        commands=CRAWL,
        parse=_parse_link_selector,
        example="a::attr(href)",
        requires="detail_extract",
        worker_label="steps",
        affects=Affects.STEPS,
    ),
    Option(
        "detail-extract",
        Kind.PAIRS,
        Part.SPEC,
        "Extract a field from the detail page. If that page fails, the field is null and _error has the reason.",
        metavar="NAME=SELECTOR",
        commands=CRAWL,
        example="sku=.sku::text",
        requires="detail",
        affects=Affects.STEPS,
    ),
    Option(
        "download",
        Kind.LIST,
        Part.SPEC,
        "Save the files that this field links to in files/, next to the output, and add their paths as FIELD_path.",
        metavar="FIELD",
        commands=CRAWL,
        requires="extract",
        worker_label="steps",
        affects=Affects.STEPS,
    ),
    Option(
        "unique",
        Kind.LIST,
        Part.SPEC,
        "Keep only the first row with each value of this field. Repeat the option to combine fields.",
        metavar="FIELD",
        commands=CRAWL,
        requires="extract",
        worker_label="steps",
        affects=Affects.OUTPUT,
    ),
)
RENDERING: Final = (
    Option(
        "render",
        Kind.TEXT,
        Part.SPEC,
        "Run the page's JavaScript in Chromium: never, only where it changes the result (auto), or always.",
        commands=ALL,
        default="never",
        choices=("never", "auto", "always"),
        parse=lambda mode: None if mode == "never" else mode,
        example="always",
        worker_label="render",
        affects=Affects.RENDERING,
    ),
    Option(
        "wait-for",
        Kind.TEXT,
        Part.SPEC,
        "Also wait until this CSS selector matches. The page fails if it never does.",
        metavar="SELECTOR",
        commands=ALL,
        parse=_parse_browser_selector,
        example=".results li",
        requires="render",
        affects=Affects.RENDERING,
    ),
    Option(
        "scroll",
        Kind.INTEGER,
        Part.SPEC,
        "Scroll to the end of the page until nothing more loads, at most N times.",
        metavar="N",
        commands=ALL,
        bounds=(1, 1_000),
        requires="render",
        affects=Affects.RENDERING,
    ),
    Option(
        "click",
        Kind.TEXT,
        Part.SPEC,
        "Click this 'load more' or Next button until it is gone or disabled, or nothing more loads.",
        metavar="SELECTOR",
        commands=ALL,
        parse=_parse_browser_selector,
        example="button.more",
        requires="render",
        affects=Affects.RENDERING,
    ),
    Option(
        "max-clicks",
        Kind.INTEGER,
        Part.SPEC,
        "Click at most N times per page.",
        metavar="N",
        commands=ALL,
        default=20,
        bounds=(1, 1_000),
        requires="click",
        affects=Affects.RENDERING,
    ),
    Option(
        "screenshot",
        Kind.FLAG,
        Part.SPEC,
        "Save a PNG of each page in files/, next to the output, and add its path as _screenshot.",
        commands=ALL,
        requires="render",
        affects=Affects.OUTPUT,
    ),
)
