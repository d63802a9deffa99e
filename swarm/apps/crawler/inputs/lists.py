"""Parsing of user-supplied URL lists: one URL per line, or a table with a URL column. No I/O.

Quotes, brackets, commas and comments around a URL are removed, and a line may contain several URLs. Ambiguous input is
never resolved silently: it yields an ``InvalidLine``, or a ``ListedUrl`` that records the assumption.
"""

from __future__ import annotations

import csv
import re
from collections.abc import Iterable, Iterator
from itertools import chain, islice
from typing import Final

import attrs

from swarm.apps.crawler.inputs.plain_text import UNREADABLE
from swarm.apps.crawler.inputs.tables import (
    HOST_FIRST,
    INVISIBLE,
    URL_START,
    Table,
    commas_in_urls,
    find_table,
    is_file_name,
    is_url_name,
)
from swarm.errors import MalformedInput
from swarm.system.net.urls import canonical_with_fragment, route_of, with_scheme

#: The number of lines used to detect the format.
SAMPLE_LINES: Final = 200

#: A fast path for the common case: a URL with nothing around it.
BARE_URL: Final = re.compile(r"https?://[^\s\"'<>,;|()`\\\u0080-\U0010ffff]+")
#: Joiners and direction marks. They are meaningful inside a word, so they are stripped only at the ends.
FORMAT_CHARACTERS: Final = "\u200c\u200d\u200e\u200f\u202a\u202b\u202c\u202d\u202e\u2066\u2067\u2068\u2069"
COMMENT: Final = re.compile(r"\s(?:#|\|\s).*", re.DOTALL)
#: Placeholders for an empty cell.
MISSING: Final = frozenset({"", "-", "–", "—", "n/a", "na", "none", "null", "nan"})
#: Text after a tab or two spaces. A single space may be part of the URL.
TRAILING_TEXT: Final = re.compile(r"(?:\t|\s{2}).*", re.DOTALL)
BULLET: Final = re.compile(r"(?:[-*•·–—]|[0-9]+[.)])\s+(?=\S+$)")
#: Matches only from the start of a run of separators, which keeps a row of empty cells linear.
URL_SEPARATOR: Final = re.compile(r"(?<![\s,;|])[\s,;|]+(?=[\"'<(“„«‘`]*(?:[a-z][a-z0-9+.-]*://|www\.))", re.IGNORECASE)
WRAPPERS: Final = (
    ('"', '"'),
    ("'", "'"),
    ("<", ">"),
    ("(", ")"),
    ("“", "”"),
    ("„", "“"),
    ("«", "»"),
    ("‘", "’"),
    ("`", "`"),
)
TWO_SCHEMES: Final = re.compile(r"https?://(?:https?:?)?//|https?://https?:", re.IGNORECASE)
MARKDOWN_LINK: Final = re.compile(r"\]\((https?://[^\s<>()]+)\)")
MISTYPED_SCHEME: Final = re.compile(r"http(s?)(?:[:;]/*|/+)", re.IGNORECASE)
NUMBERED_HOST: Final = re.compile(r"(?:localhost|[0-9]+(?:\.[0-9]+){3})(?::[0-9]+)?(?:[/?#].*)?", re.DOTALL)
#: A URL directly after a word, as when files without a final newline are concatenated. A URL embedded in another
#: follows punctuation, which may be escaped: /web/2024/https://…, ?to=https://…, to%3Dhttps://…
CONCATENATED_URL: Final = re.compile(r"(?<=[\w)])(?<!%[0-9A-F][0-9A-F])https?://.*", re.IGNORECASE | re.DOTALL)


@attrs.frozen(kw_only=True)
class Assumption:
    """An assumption made to interpret an irregular URL."""

    what: str


NO_SCHEME: Final = Assumption(what="without a scheme")
SPACES: Final = Assumption(what="containing spaces")
WORDS: Final = Assumption(what="with trailing text that was ignored")


@attrs.frozen(kw_only=True)
class ListedUrl:
    """A URL read from a list.

    Args:
        line: The 1-based line number. For a table, the line where the row starts.
        url: The canonical URL.
        columns: The other cells of the row, unchanged.
        assumed: The assumption made, if the URL was not used as written.
    """

    line: int
    url: str
    columns: dict[str, str] = attrs.field(factory=dict)
    assumed: Assumption | None = None
    #: The hash route, such as ``#/guide``, which is not part of ``url``.
    route: str = ""
    #: The hash route or any other fragment, such as ``#item=5``.
    fragment: str = attrs.field(default="", eq=False)


@attrs.frozen(kw_only=True)
class InvalidLine:
    """An invalid or ambiguous line."""

    line: int
    text: str
    why: str
    hint: str | None = None


@attrs.frozen(kw_only=True)
class SkippedRow:
    """A table row that has data but no URL, or is commented out."""

    line: int
    is_comment: bool = False


@attrs.frozen(kw_only=True)
class UrlList:
    """A lazily parsed URL list.

    Args:
        table: The table layout, or None for one URL per line.
        has_commas: The list is read as one URL per line, but its commas could also be cell delimiters.
        entries: The parsed entries.
    """

    table: Table | None
    has_commas: bool = False
    entries: Iterator[ListedUrl | InvalidLine | SkippedRow]


def read_list(lines: Iterable[str], *, url_column: str | None = None, delimiter: str | None = None) -> UrlList:
    """Detect the format of a list and parse it lazily.

    Args:
        lines: The lines, including their line endings.
        url_column: The name or 1-based number of the URL column. Detected by default.
        delimiter: The cell delimiter, if the input is known to be a table.

    Raises:
        ConfigurationError: The URL column of a table is ambiguous or does not exist.
    """
    rest = iter(lines)
    sample = list(islice(rest, SAMPLE_LINES))
    table = find_table(sample, url_column, delimiter=delimiter)
    numbered_lines = enumerate(chain(sample, rest), 1)
    if table is None:
        return UrlList(table=None, has_commas=commas_in_urls(sample), entries=_read_lines(numbered_lines))
    return UrlList(table=table, entries=_read_rows(numbered_lines, table))


# ── plain lists  ──────────────────────────────────────────────────────────────────────────────────────────────────


def _read_lines(lines: Iterator[tuple[int, str]]) -> Iterator[ListedUrl | InvalidLine | SkippedRow]:
    has_started = False
    for number, line in lines:
        text = line.strip()
        if not text or text.startswith(("#", "// ")):
            continue
        if not has_started and is_url_name(_clean(text)):
            has_started = True  # the header of a single-column table
            continue
        has_started = True
        yield from urls_in(text, number, {})


def urls_in(text: str, line: int, columns: dict[str, str]) -> Iterator[ListedUrl | InvalidLine]:
    """Yield the URLs in a line or cell, usually one."""
    if BARE_URL.fullmatch(text) and text.find("://", 8) < 0:
        yield _build_entry(text, text, line, columns)
        return
    text = INVISIBLE.sub("", text).strip().strip(FORMAT_CHARACTERS)
    if text.startswith("#"):
        return
    text = BULLET.sub("", COMMENT.sub("", text), count=1)
    pieces = URL_SEPARATOR.split(text)
    if len(pieces) > 1 and _may_be_single_url(text):
        yield InvalidLine(
            line=line,
            text=text,
            why="cannot tell if this is one URL or several",
            hint="put each URL on its own line; inside a URL, write a comma as %2C and a semicolon as %3B",
        )
        return
    for piece in pieces:
        candidate = TRAILING_TEXT.sub("", piece.strip()) if URL_START.match(piece.strip()) else piece
        if bare := _unwrap(candidate):
            entry = _parse_entry(bare, text, line, columns)
            if candidate != piece.strip() and isinstance(entry, ListedUrl):
                entry = attrs.evolve(entry, assumed=WORDS)
            yield entry


def _may_be_single_url(text: str) -> bool:
    """Return whether the commas may separate query values, as in ``?urls=https://a,https://b``."""
    query = text.partition("?")[2]
    first = URL_START.search(query)
    return (
        first is not None
        and query[: first.start()].endswith("=")
        and URL_SEPARATOR.search(query, first.end()) is not None
    )


def _unwrap(piece: str) -> str:
    """Strip the quotes, brackets and punctuation around a URL."""
    while True:
        bare = piece.strip().rstrip(",;").strip()
        for opening, closing in WRAPPERS:
            if len(bare) > 1 and bare.startswith(opening) and bare.endswith(closing):
                bare = bare[1:-1]
        bare = bare.strip('"<>`')  # never part of a URL, so stripped even if unpaired
        if bare == piece:
            return bare
        piece = bare


def _clean(text: str) -> str:
    return _unwrap(INVISIBLE.sub("", text))


def _parse_entry(url: str, text: str, line: int, columns: dict[str, str]) -> ListedUrl | InvalidLine:
    assumed = None
    if not URL_START.match(url) or url[:4].lower() == "www.":
        if not HOST_FIRST.fullmatch(url) or re.search(r"\s", url):
            suggestion = suggest_url(url)
            hint = f"did you mean {suggestion}?" if suggestion else "start a line with # to skip it"
            if text.startswith(("{", "[{", '["', "```json")):
                hint = "a JSON list cannot have comments or a code fence around it"
            return InvalidLine(line=line, text=text, why="not an absolute URL (https://host/path)", hint=hint)
        if is_file_name(url):
            hint = f"use the full URL, such as https://example.com/{url[:200]}"
            return InvalidLine(line=line, text=text, why="this is a file name, not a host name", hint=hint)
        url, assumed = f"https://{url}", NO_SCHEME
    elif any(map(str.isspace, url)):
        assumed = SPACES
    if UNREADABLE in url:
        return InvalidLine(line=line, text=text, why="some characters cannot be decoded", hint="set --encoding NAME")
    if TWO_SCHEMES.match(url):
        return InvalidLine(line=line, text=text, why="the scheme is repeated")
    if second := CONCATENATED_URL.search(url):
        return InvalidLine(
            line=line,
            text=text,
            why="two URLs without a line break between them",
            hint=f"put {second.group()[:200]} on its own line; inside a URL, write :// as %3A//",
        )
    return _build_entry(url, text, line, columns, assumed)


def suggest_url(text: str) -> str | None:
    """Return the intended URL for a typo or a Markdown link, or None if there is no obvious one."""
    if link := MARKDOWN_LINK.search(text):
        return link.group(1)
    scheme = MISTYPED_SCHEME.match(text)
    rest = re.sub(r"^www[,;]", "www.", text[scheme.end() :] if scheme else text, flags=re.IGNORECASE)
    if (
        not (HOST_FIRST.fullmatch(rest) or NUMBERED_HOST.fullmatch(rest))
        or re.search(r"\s", rest)
        or is_file_name(rest)
    ):
        return None
    return f"http{scheme.group(1).lower()}://{rest}" if scheme else with_scheme(rest)


def _build_entry(
    url: str, text: str, line: int, columns: dict[str, str], assumed: Assumption | None = None
) -> ListedUrl | InvalidLine:
    try:
        document, mark, rest = canonical_with_fragment(url).partition("#")
        fragment = mark + rest
        return ListedUrl(
            line=line, url=document, columns=columns, assumed=assumed, route=route_of(fragment), fragment=fragment
        )
    except MalformedInput as exc:
        return InvalidLine(line=line, text=text, why=str(exc))


# ── tables  ───────────────────────────────────────────────────────────────────────────────────────────────────────


def _read_rows(lines: Iterator[tuple[int, str]], table: Table) -> Iterator[ListedUrl | InvalidLine | SkippedRow]:
    data_lines = (line for number, line in lines if number >= table.first_line)
    reader = csv.reader(data_lines, delimiter=table.delimiter, skipinitialspace=table.spaced, strict=True)
    width = len(table.names)
    line_offset = table.first_line - 1
    while True:
        line = line_offset + reader.line_num + 1
        try:
            cells = next(reader)
        except StopIteration:
            return
        except csv.Error as exc:
            yield InvalidLine(line=line, text="", why=f"invalid quoting ({exc})", hint='inside quotes, write " as ""')
            return
        if table.has_comments and cells and cells[0].lstrip().startswith("#"):
            yield SkippedRow(line=line, is_comment=True)
            continue
        if len(cells) > width and any(map(str.strip, cells[width:])):
            yield InvalidLine(
                line=line,
                text=table.delimiter.join(cells),
                why=f"{len(cells)} cells, but the table has {width} columns",
                hint=f"put quotes around a cell that contains {table.delimiter_name}",
            )
            continue
        cells += [""] * (width - len(cells))
        if not any(map(str.strip, cells)):
            continue
        columns = {
            name: cell for name, cell in zip(table.names, cells, strict=False) if cell or name not in table.unnamed
        }
        columns.pop(table.names[table.url], None)
        yield from urls_in_row(cells[table.url], line, columns)


def urls_in_row(cell: str, line: int, columns: dict[str, str]) -> Iterator[ListedUrl | InvalidLine | SkippedRow]:
    """Read the URL cell of a row, and report the row if the cell is empty or a placeholder."""
    url = cell.strip()
    if not BARE_URL.match(url) and (url.startswith("#") or _clean(url).lower() in MISSING):
        yield SkippedRow(line=line)
    else:
        yield from urls_in(url, line, columns)
