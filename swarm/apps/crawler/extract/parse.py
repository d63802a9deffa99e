"""Deterministic extraction of records from a response body.

A record holds the first match of each selector, stripped of whitespace, or None. A list field holds all matches.
``href`` and ``src`` values are made absolute, and JSON values keep their type. The running time is unbounded, because
some selectors and nestings take cubic time, so ``apps.crawler.parsing.parser`` runs this code in a subprocess with a
deadline.
"""

from __future__ import annotations

import contextlib
import functools
import gzip
import io
import re
import zlib
from collections.abc import Mapping, Sequence
from html import escape
from typing import TYPE_CHECKING, Any, Final

import attrs
import orjson

from swarm.apps.crawler.extract.auto.page_types import GUESSED, PAGE_TYPES, AutoRow
from swarm.apps.crawler.extract.page_data import PageData, starts_as_pdf
from swarm.apps.crawler.web.encodings import decode, encoding_of
from swarm.content.manifest import UNREADABLE_NUMBERS
from swarm.content.steps import PATTERN_MARK, TEMPLATES_MARK
from swarm.errors import MalformedInput

if TYPE_CHECKING:
    from swarm.apps.crawler.extract.fields import Field
    from swarm.apps.crawler.extract.html_tree import HtmlPage
    from swarm.apps.crawler.extract.xml_tree import XmlPage

#: A page that is all tags needs about 200 times its size in memory: 700 MB for 4 MB.
MAX_PAGE_BYTES: Final = 16 * 1024 * 1024
#: The limit of the sitemap protocol.
MAX_SITEMAP_BYTES: Final = 50 * 1024 * 1024
#: Per page.
MAX_RECORDS: Final = 50_000
#: The total for one page. Without it, a selector could copy the whole page into every record.
MAX_RECORD_CHARACTERS: Final = 32 * 1024 * 1024
#: Each task validates its selectors, and all tasks of a job have the same ones.
SELECTOR_CACHE_SIZE: Final = 1_024
_SITEMAP_START: Final = re.compile(rb"<(?:urlset|sitemapindex)\b|^https?://")
_NO_COLUMNS: Final = AutoRow({})
GZIP_SIGNATURE: Final = b"\x1f\x8b"

ExtractedRecord = dict[str, Any]


def extract(
    page: bytes,
    charset: str | None,
    selectors: Mapping[str, str],
    *,
    base_url: str,
    each: str | None = None,
    content_type: str | None = None,
) -> list[ExtractedRecord]:
    """Run selectors on a page.

    Args:
        page: The response body.
        charset: The charset of the Content-Type header, if any.
        selectors: Field expressions by field name.
        base_url: The page's URL, for resolving relative URLs. A ``<base>`` element is honoured.
        each: A selector that yields one record per match, with fields relative to the match. By default, the page is
            one record.
        content_type: The Content-Type header, used to tell XML from HTML if the body does not.

    Raises:
        MalformedInput: A selector is invalid, or the page or its records exceed a limit.
    """
    tree, _, data = open_response(page, charset, selectors, base_url=base_url, each=each, content_type=content_type)
    return records_of(tree, data, selectors, each=each)


def open_response(
    page: bytes,
    charset: str | None,
    selectors: Mapping[str, str],
    *,
    base_url: str,
    each: str | None = None,
    content_type: str | None = None,
) -> tuple[HtmlPage | XmlPage, str, PageData]:
    """Return a response's tree, text and data. A PDF is converted if the fields read it. See ``extract``."""
    if starts_as_pdf(page):
        from swarm.apps.crawler.extract.html_tree import HtmlPage
        from swarm.apps.crawler.extract.pdf import read_pdf, wants_pdf

        if wants_pdf(selectors.values(), each):
            pdf = read_pdf(_decompress(page))
            document = HtmlPage(html := pdf.html)
            return document, html, PageData(document, html, base_url, pdf_text=pdf.text, warning=pdf.warning)
    tree, text = open_page(page, charset, content_type)
    encoding = functools.cache(functools.partial(encoding_of, page, charset))
    return tree, text, PageData(tree, text, base_url, content_type, encoding=encoding)


def open_page(page: bytes, charset: str | None, content_type: str | None = None) -> tuple[HtmlPage | XmlPage, str]:
    """Return a page's tree and decoded text. See ``extract`` for the arguments.

    Raises:
        MalformedInput: The page is too large.
    """
    from swarm.apps.crawler.extract.html_tree import HtmlPage
    from swarm.apps.crawler.extract.xml_tree import open_xml

    text = decode(_decompress(page), charset)
    if "<" in text and _is_json(text):  # the tags in its strings are still escaped, so they must not become elements
        return HtmlPage(escape(text, quote=False)), text
    return open_xml(text, content_type) or HtmlPage(text), text


def _is_json(text: str) -> bool:
    with contextlib.suppress(orjson.JSONDecodeError):
        return text[:64].lstrip()[:1] in ("{", "[") and orjson.loads(text) is not None
    return False


def records_of(
    page: HtmlPage | XmlPage, data: PageData, selectors: Mapping[str, str], *, each: str | None = None
) -> list[ExtractedRecord]:
    """Extract the records of a parsed page. See ``extract``."""
    from swarm.apps.crawler.extract.fields import AUTO
    from swarm.apps.crawler.extract.xml_tree import XmlPage

    row, fields = _read_fields(selectors, each, in_xml=isinstance(page, XmlPage))
    if data.is_pdf:
        return [dict.fromkeys(fields)] if row is None else []
    rows: list[tuple[Any, AutoRow]] = [(page, _NO_COLUMNS)]
    if row is not None and row.source == AUTO:
        rows = _find_auto_rows(page, data, row, fields)
    elif row is not None:
        rows = [(context, _NO_COLUMNS) for context in _select_rows(page, data, row, fields)]
    if len(rows) > MAX_RECORDS:
        raise MalformedInput(f"{len(rows)} records exceed the limit of {MAX_RECORDS} per page")
    is_json_row = row is not None and row.gives_json
    records: list[ExtractedRecord] = []
    characters = 0
    for context, auto in rows:
        record = dict(auto.values)
        characters += _json_length(record) if record else 0
        for name, field in fields.items():
            if field.source == AUTO:
                value = _read_column(field, auto, data)
            else:
                selected = _select_value(field, name, context, data, is_json_row=is_json_row)
                value = _apply_filters(field, selected, context, data)
            data.numbers.finish_field(name)
            if isinstance(value, str):
                characters += len(value)
            elif value is not None:
                characters += _json_length(value)
            if characters > MAX_RECORD_CHARACTERS:
                raise MalformedInput(f"the records exceed the limit of {MAX_RECORD_CHARACTERS} characters per page")
            record[name] = value
        records.append(record | _build_metadata(data, auto, fields))
    return records


def _apply_filters(field: Field, value: Any, context: Any, data: PageData) -> Any:
    if not field.steps:
        return value
    data.numbers.start_field(functools.partial(_find_language, field, context))
    return field.apply_steps(value, data)


def _find_language(field: Field, context: Any) -> str:
    """Return the language that a field's elements declare or inherit, or "" if they are not HTML elements."""
    from swarm.apps.crawler.extract.html_tree import HtmlPage, HtmlRow

    if field.selector is None or field.markup is not None or not isinstance(context, HtmlPage | HtmlRow):
        return ""
    return context.find_language(field.selector, is_list=field.is_list)


def _build_metadata(data: PageData, auto: AutoRow, fields: Mapping[str, Field]) -> ExtractedRecord:
    """Return the columns that describe what the record that has just been read lacks."""
    unreadable = {name: text for name, text in auto.unreadable.items() if not _is_overridden(name, fields)}
    columns = {UNREADABLE_NUMBERS: unreadable | data.numbers.finish_row(), "_warning": data.warning}
    return {name: value for name, value in columns.items() if value}


def _find_auto_rows(
    page: HtmlPage | XmlPage, data: PageData, row: Field, fields: Mapping[str, Field]
) -> list[tuple[Any, AutoRow]]:
    """Return the search context and the columns of each row that ``auto:TYPE`` finds."""
    from swarm.apps.crawler.extract.auto.site_model import SiteModel
    from swarm.apps.crawler.extract.html_tree import HtmlPage

    if not isinstance(page, HtmlPage):
        return []
    page_type, argument = _read_auto(row)
    options: dict[str, Any] = {}
    if argument and page_type == "table":
        options["within"] = page.elements(argument)
    elif argument:
        options["pattern"] = argument
    model = SiteModel.parse(row.argument.partition(TEMPLATES_MARK)[2])
    rows = model.find_rows(page_type, page, data, **options)
    if not PAGE_TYPES[page_type].is_whole_page:
        return [(page if one.element is None else page.context_of(one.element), one) for one in rows]
    found: list[tuple[Any, AutoRow]] = []
    for one in rows:
        guessed = [name for name in one.guessed if not _is_overridden(name, fields)]
        found.append((page, AutoRow({**one.values, GUESSED: guessed}, unreadable=one.unreadable)))
    return found


def _is_overridden(column: str, fields: Mapping[str, Field]) -> bool:
    """Return whether one of the user's own fields replaces a column that ``auto:TYPE`` finds."""
    return column in fields and fields[column].argument != column


def _read_column(field: Field, row: AutoRow, data: PageData) -> Any:
    """Return the value of an ``auto:`` field. ``number:`` sees a cell's markup, as it does after a selector."""
    if field.element_steps and (element := row.sources.get(field.argument)) is not None:
        return attrs.evolve(field, steps=field.element_steps).apply_steps(element.html, data)
    return field.apply_steps(row.values.get(field.argument), data)


def _select_rows(page: HtmlPage | XmlPage, data: PageData, row: Field, fields: Mapping[str, Field]) -> Sequence[Any]:
    """Return the elements or JSON items that ``each`` matches. A JSON value other than a list is one row."""
    if not row.gives_json and row.selector is not None:
        if row.markup is not None:
            page = _open_markup(row.markup, "each", page, data, is_json_row=False)
        return page.rows(row.selector, [field.selector for field in fields.values() if field.selector is not None])
    value = row.apply_steps(_select_value(row, "each", page, data, is_json_row=False), data)
    if isinstance(value, list):
        return value
    return [] if value is None else [value]


def _select_value(field: Field, name: str, context: Any, data: PageData, *, is_json_row: bool) -> Any:
    """Return a field's value before filters are applied.

    ``context`` is the page or a row. In a JSON row, ``json:`` refers to the row instead of the response.
    """
    if field.selector is None:
        return context if is_json_row and field.source == "json" else getattr(data, field.source)
    if field.markup is not None:
        context = _open_markup(field.markup, name, context, data, is_json_row=is_json_row)
    if field.is_list:
        values = [match.strip() for match in context.all(field.selector, name)]
        if field.is_markdown:
            return [data.convert_to_markdown(html) for html in values]
        if field.selector.is_url:
            return [data.resolve(url) for url in values]
        return list(filter(None, values)) if field.selector.gives_text else values
    value: str | None = context.first(field.selector, name)
    if value is not None:
        value = value.strip()
        if field.is_markdown:
            value = data.convert_to_markdown(value)
        elif field.selector.is_url:
            value = data.resolve(value)
    return value


def _open_markup(field: Field, name: str, context: Any, data: PageData, *, is_json_row: bool) -> HtmlPage:
    """Parse the HTML in a JSON string, or in a list of them."""
    from swarm.apps.crawler.extract.html_tree import HtmlPage

    value = field.apply_steps(_select_value(field, name, context, data, is_json_row=is_json_row), data)
    return HtmlPage("".join(part for part in (value if isinstance(value, list) else [value]) if isinstance(part, str)))


def _json_length(value: Any) -> int:
    try:
        return len(orjson.dumps(value))
    except orjson.JSONEncodeError as exc:
        raise MalformedInput(f"cannot serialize the extracted JSON: {exc}") from exc


def check_selectors(selectors: Mapping[str, str], *, each: str | None = None) -> None:
    """Validate selectors without a page.

    Raises:
        MalformedInput: A selector is invalid. The message names it.
    """
    if not selectors:
        raise MalformedInput("no selector was given")
    _check_fields(tuple(selectors.items()), each)


@functools.lru_cache(maxsize=SELECTOR_CACHE_SIZE)
def _check_fields(selectors: tuple[tuple[str, str], ...], each: str | None) -> None:
    from swarm.apps.crawler.extract.xpath import check_xpath

    row, fields = _read_fields(dict(selectors), each)
    for name, field in fields.items():
        if field.selector is not None:
            check_xpath(field.selector, name)
    if row is not None and row.selector is not None:
        check_xpath(row.selector, "each")


def _read_fields(
    selectors: Mapping[str, str], each: str | None, *, in_xml: bool = False
) -> tuple[Field | None, dict[str, Field]]:
    """Parse the row selector, which may be None, and the fields.

    Raises:
        MalformedInput: A selector is invalid or cannot be applied to the rows.
    """
    from swarm.apps.crawler.extract.fields import AUTO, JSON, read_field

    row = None if each is None else read_field("each", each)
    is_auto = row is not None and row.source == AUTO
    in_row = row is not None and not (is_auto and PAGE_TYPES[_read_auto(row)[0]].is_whole_page)
    fields = {name: read_field(name, text, in_row=in_row, in_xml=in_xml) for name, text in selectors.items()}
    if is_auto:
        return row, fields
    for name, field in fields.items():
        if field.source == AUTO:
            raise MalformedInput(f"selector {name!r} ({selectors[name][:200]}) requires the option 'auto'")
    if row is None or each is None:
        return None, fields
    if not row.gives_json and (row.selector is None or row.steps):
        raise MalformedInput(f"selector 'each' ({each[:200]}) returns text, but a row must be an element or JSON")
    for name, field in fields.items():
        if row.gives_json and (field.markup or field).selector is not None:
            raise MalformedInput(
                f"selector {name!r} ({selectors[name][:200]}) selects an element, but the rows are JSON: "
                f"use {JSON}:{name}, or for HTML in a JSON string, --each '{JSON}:KEY css:SELECTOR'"
            )
    return row, fields


def _read_auto(row: Field) -> tuple[str, str | None]:
    """Return the page type of the row selector ``auto:TYPE``, and the CSS of tables or the pattern of a list."""
    from swarm.apps.crawler.extract.selectors import read_element_css

    page_type, _, tables = row.argument.partition(TEMPLATES_MARK)[0].partition(" ")
    if page_type == "list" and tables.startswith(PATTERN_MARK):
        return page_type, tables.removeprefix(PATTERN_MARK)
    if page_type not in PAGE_TYPES or row.steps or (tables and page_type != "table"):
        raise MalformedInput(f"selector 'each': auto: must be followed by one of {', '.join(PAGE_TYPES)}")
    css = read_element_css("each", tables) if tables else None
    if tables and css is None:
        raise MalformedInput(f"selector 'each' ({tables[:200]}) must be a CSS selector for tables")
    return page_type, css


def is_found(value: Any) -> bool:
    """Return whether a field has a value. 0 and False count as values, but a list of nulls does not."""
    if isinstance(value, list):
        return any(item is not None for item in value)
    return bool(value) or value == 0


def _decompress(page: bytes) -> bytes:
    """Decompress a gzip file such as ``sitemap.xml.gz``, and check the size of the result.

    Raises:
        MalformedInput: The page is too large.
    """
    if page.startswith(GZIP_SIGNATURE):
        decompressed = bytearray()
        # Keep the data before an error, because the file may be truncated or have trailing garbage.
        with contextlib.suppress(EOFError, OSError, zlib.error), gzip.open(io.BytesIO(page)) as file:
            while len(decompressed) <= MAX_SITEMAP_BYTES and (chunk := file.read1()):
                decompressed += chunk
        page = bytes(decompressed) or page
    if len(page) <= MAX_PAGE_BYTES:
        return page
    limit = MAX_SITEMAP_BYTES if _SITEMAP_START.search(page, 0, 16_384) else MAX_PAGE_BYTES
    if len(page) > limit:
        raise MalformedInput(f"the page exceeds the parser's limit of {limit} bytes")
    return page
