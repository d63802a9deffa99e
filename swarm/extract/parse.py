"""Fields of pages: from bytes to records. The same bytes give the same records, always.

A record holds what each selector finds first, stripped; None where it finds nothing. ``href`` and ``src`` come out
absolute; what is taken of JSON keeps its type. How long a hostile page may take can't be bounded from within (some
selectors are cubic, and so are some nestings): ``swarm.executors.parser`` runs this in a process with a deadline.
"""

from __future__ import annotations

import contextlib
import functools
import gzip
import io
import re
import zlib
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

import orjson

from swarm.errors import MalformedInput
from swarm.extract.encodings import decode
from swarm.extract.page_data import PageData, absolute

if TYPE_CHECKING:
    from swarm.extract.fields import Field
    from swarm.extract.html_tree import HtmlPage
    from swarm.extract.xml_tree import XmlPage

__all__ = [
    "MAX_PAGE_BYTES",
    "MAX_RECORDS",
    "MAX_RECORD_CHARACTERS",
    "check_selectors",
    "extract",
    "is_found",
    "open_page",
    "records_of",
]

#: A tree takes about 200 times the bytes of a page that is all tags (measured: 4 MB, 700 MB).
MAX_PAGE_BYTES: Final = 16 * 1024 * 1024
#: The limit of the sitemap protocol.
MAX_SITEMAP_BYTES: Final = 50 * 1024 * 1024
#: Of one page.
MAX_RECORDS: Final = 50_000
#: All records of one page together: a selector may name a whole page, once a record.
MAX_RECORD_CHARACTERS: Final = 32 * 1024 * 1024
#: All tasks of a job have the same selectors, and each task checks its own.
REMEMBERED_SELECTORS: Final = 1_024
_SITEMAP_START: Final = re.compile(rb"<(?:urlset|sitemapindex)\b|^https?://")
_GZIP: Final = b"\x1f\x8b"

Record = dict[str, Any]


def extract(
    page: bytes,
    charset: str | None,
    selectors: Mapping[str, str],
    *,
    base_url: str,
    each: str | None = None,
    content_type: str | None = None,
) -> list[Record]:
    """Run selectors over a page.

    Args:
        page: the body as it came.
        charset: what the answer's Content-Type said (``swarm.extract.encodings``); None where it said nothing.
        selectors: by the name that the record shall have.
        base_url: where the page came from, for relative addresses; a ``<base>`` in it counts too.
        each: one record for each match, its selectors relative to it; None: one record, of the whole page.
        content_type: of the answer; tells XML from HTML where the page itself doesn't.

    Raises:
        MalformedInput: a selector can't be read (the message names it), or page or records break a cap.
    """
    tree, text = open_page(page, charset, content_type)
    return records_of(tree, PageData(tree, text, base_url, content_type), selectors, each=each)


def open_page(page: bytes, charset: str | None, content_type: str | None = None) -> tuple[HtmlPage | XmlPage, str]:
    """The tree of a page, and its text; the arguments are those of ``extract``.

    Raises:
        MalformedInput: it is too long.
    """
    from swarm.extract.html_tree import HtmlPage
    from swarm.extract.xml_tree import open_xml

    text = decode(_unpacked(page), charset)
    return open_xml(text, content_type) or HtmlPage(text), text


def records_of(
    page: HtmlPage | XmlPage, data: PageData, selectors: Mapping[str, str], *, each: str | None = None
) -> list[Record]:
    """Take the fields of a page whose tree and data are there; see ``extract``."""
    from swarm.extract.xml_tree import XmlPage

    row, fields = _read_fields(selectors, each, in_xml=isinstance(page, XmlPage))
    if data.is_pdf:
        return [dict.fromkeys(fields)] if row is None else []
    parts: Sequence[Any] = [page]
    if row is not None:
        parts = _rows(page, data, row, fields)
    if len(parts) > MAX_RECORDS:
        raise MalformedInput(f"{len(parts)} records where at most {MAX_RECORDS} are taken from one page")
    of_json = row is not None and row.gives_json
    records: list[Record] = []
    characters = 0
    for part in parts:
        record: Record = {}
        for name, field in fields.items():
            value = field.part_of(_found(field, name, part, data, of_json=of_json))
            if isinstance(value, str):
                characters += len(value)
            elif value is not None:
                characters += _written_characters(value)
            if characters > MAX_RECORD_CHARACTERS:
                raise MalformedInput(f"more than {MAX_RECORD_CHARACTERS} characters of records from one page")
            record[name] = value
        records.append(record)
    return records


def _rows(page: HtmlPage | XmlPage, data: PageData, row: Field, fields: Mapping[str, Field]) -> Sequence[Any]:
    """The elements that ``each`` finds; or what a list of JSON holds, or the one thing that isn't a list."""
    if not row.gives_json and row.selector is not None:
        return page.rows(row.selector, [field.selector for field in fields.values() if field.selector is not None])
    found = row.part_of(_found(row, "each", page, data, of_json=False))
    if isinstance(found, list):
        return found
    return [] if found is None else [found]


def _found(field: Field, name: str, part: Any, data: PageData, *, of_json: bool) -> Any:
    """What a field's steps begin with: what its selector finds in a page or row, or data of the page.

    Args:
        field: which.
        name: its name, for errors.
        part: the page or the row.
        data: of the page.
        of_json: the row is JSON, and ``json:`` means it.
    """
    if field.selector is None:
        return part if of_json and field.source == "json" else getattr(data, field.source)
    value: str | None = part.first(field.selector, name)
    if value is not None:
        value = value.strip()
        if field.selector.is_address:
            value = absolute(value, data.base_url)
    return value


def _written_characters(value: Any) -> int:
    try:
        return len(orjson.dumps(value))
    except orjson.JSONEncodeError as fault:
        raise MalformedInput(f"JSON that can't be kept: {fault}") from fault


def check_selectors(selectors: Mapping[str, str], *, each: str | None = None) -> None:
    """Find out whether selectors can be read, without a page.

    Raises:
        MalformedInput: one can't; the message names it.
    """
    if not selectors:
        raise MalformedInput("no selector is given")
    _check_fields(tuple(selectors.items()), each)


@functools.lru_cache(maxsize=REMEMBERED_SELECTORS)
def _check_fields(selectors: tuple[tuple[str, str], ...], each: str | None) -> None:
    from swarm.extract.xpath import check_xpath

    row, fields = _read_fields(dict(selectors), each)
    for name, field in fields.items():
        if field.selector is not None:
            check_xpath(field.selector, name)
    if row is not None and row.selector is not None:
        check_xpath(row.selector, "each")


def _read_fields(
    selectors: Mapping[str, str], each: str | None, *, in_xml: bool = False
) -> tuple[Field | None, dict[str, Field]]:
    """What a row is, None for the whole page, and its fields.

    Raises:
        MalformedInput: one can't be read, or doesn't fit the rows.
    """
    from swarm.extract.fields import JSON, read_field

    fields = {name: read_field(name, text, in_row=each is not None, in_xml=in_xml) for name, text in selectors.items()}
    row = None if each is None else read_field("each", each)
    if row is None or each is None:
        return None, fields
    if not row.gives_json and (row.selector is None or row.steps):
        raise MalformedInput(f"selector 'each' ({each[:200]}) gives a text, where a row is an element or JSON")
    for name, field in fields.items():
        if row.gives_json and field.selector is not None:
            raise MalformedInput(
                f"selector {name!r} ({selectors[name][:200]}) looks for an element, but rows are JSON here: "
                f"write {JSON}:{name}"
            )
    return row, fields


def is_found(value: Any) -> bool:
    """Whether a field has something: 0 and False are."""
    return bool(value) or value == 0


def _unpacked(page: bytes) -> bytes:
    """A page out of its gzip, as sitemaps come (``sitemap.xml.gz``).

    Raises:
        MalformedInput: it is too long.
    """
    if page.startswith(_GZIP):
        unpacked = bytearray()
        # what came before a fault counts: a file may be cut, or have something behind it
        with contextlib.suppress(EOFError, OSError, zlib.error), gzip.open(io.BytesIO(page)) as file:
            while len(unpacked) <= MAX_SITEMAP_BYTES and (piece := file.read1()):
                unpacked += piece
        page = bytes(unpacked) or page
    if len(page) <= MAX_PAGE_BYTES:
        return page
    limit = MAX_SITEMAP_BYTES if _SITEMAP_START.search(page, 0, 16_384) else MAX_PAGE_BYTES
    if len(page) > limit:
        raise MalformedInput(f"a page of more than {limit} bytes, the most that is parsed")
    return page
