"""Lists of URLs as people bring them: a URL a line, or a table with a column of URLs.

What is written around a URL (quotes, brackets, a comma, a comment) is left out; two URLs on a line are two. Where a
line may mean two things nothing is chosen silently: it is a ``Fault``, or the ``Listed`` says what was assumed. This
module opens no files and asks nobody.
"""

from __future__ import annotations

import csv
import re
from collections.abc import Iterable, Iterator
from itertools import chain, islice
from typing import Final

import attrs

from swarm.errors import MalformedInput
from swarm.urls.canonical import canonical, with_scheme
from swarm.urls.plain_text import UNREADABLE
from swarm.urls.tables import (
    BEGINS,
    HOST_FIRST,
    INVISIBLE,
    Table,
    commas_in_urls,
    find_table,
    is_file_name,
    is_url_name,
)

__all__ = [
    "NO_SCHEME",
    "SPACES",
    "WORDS",
    "Assumed",
    "Fault",
    "Listed",
    "Unlisted",
    "UrlList",
    "meant_url",
    "read_list",
]

#: Lines that are looked at to find out what a list is.
SAMPLE_LINES: Final = 200

#: An address with nothing around it, as nearly all are: nothing has to be taken apart.
BARE: Final = re.compile(r"https?://[^\s\"'<>,;|()`\\\u0080-\U0010ffff]+")
#: Of those that have a meaning inside a word, the ones at its ends.
ENDS: Final = "\u200c\u200d\u200e\u200f\u202a\u202b\u202c\u202d\u202e\u2066\u2067\u2068\u2069"
COMMENT: Final = re.compile(r"\s(?:#|\|\s).*", re.DOTALL)
#: What stands in a cell that has no value.
MISSING: Final = frozenset({"", "-", "–", "—", "n/a", "na", "none", "null", "nan"})
#: Words beside a URL, set apart from it as in a column; a space alone may be one of the URL's own.
BESIDE: Final = re.compile(r"(?:\t|\s{2}).*", re.DOTALL)
BULLET: Final = re.compile(r"(?:[-*•·–—]|[0-9]+[.)])\s+(?=\S+$)")
#: From the first separator of a run on, so that a row of empty cells is read once.
BETWEEN: Final = re.compile(r"(?<![\s,;|])[\s,;|]+(?=[\"'<(“„«‘`]*(?:[a-z][a-z0-9+.-]*://|www\.))", re.IGNORECASE)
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
LINK: Final = re.compile(r"\]\((https?://[^\s<>()]+)\)")
MISTYPED_SCHEME: Final = re.compile(r"http(s?)(?:[:;]/*|/+)", re.IGNORECASE)
NUMBERED_HOST: Final = re.compile(r"(?:localhost|[0-9]+(?:\.[0-9]+){3})(?::[0-9]+)?(?:[/?#].*)?", re.DOTALL)
#: A URL right behind a word, as where a file without a last line end comes before another. One that is a part of
#: another URL stands behind a sign, which may be escaped: /web/2024/https://…, ?to=https://…, to%3Dhttps://…
RUN_ON: Final = re.compile(r"(?<=[\w)])(?<!%[0-9A-F][0-9A-F])https?://.*", re.IGNORECASE | re.DOTALL)


@attrs.frozen(kw_only=True)
class Assumed:
    """What was taken for granted of a URL that is written incompletely."""

    what: str


NO_SCHEME: Final = Assumed(what="without a scheme")
SPACES: Final = Assumed(what="with spaces inside")
WORDS: Final = Assumed(what="with words behind them, which are left out")


@attrs.frozen(kw_only=True)
class Listed:
    """A URL of a list.

    Args:
        line: where it stands, from 1; of a table's row the line on which it begins.
        url: in its canonical form.
        columns: the other cells of its row, as typed.
        assumed: what was assumed, where it isn't what stands there.
    """

    line: int
    url: str
    columns: dict[str, str] = attrs.field(factory=dict)
    assumed: Assumed | None = None


@attrs.frozen(kw_only=True)
class Fault:
    """A line that isn't a URL, or may mean two things."""

    line: int
    text: str
    why: str
    hint: str | None = None


@attrs.frozen(kw_only=True)
class Unlisted:
    """A row of a table without a URL, though with other cells, or one that is commented out."""

    line: int
    is_comment: bool = False


@attrs.frozen(kw_only=True)
class UrlList:
    """A list that is being read.

    Args:
        table: its layout; None where it is a URL a line.
        has_commas: it was taken for a URL a line, and would be a table if its commas separated cells.
        entries: what it holds, read as they are consumed.
    """

    table: Table | None
    has_commas: bool = False
    entries: Iterator[Listed | Fault | Unlisted]


def read_list(lines: Iterable[str], *, url_column: str | None = None, delimiter: str | None = None) -> UrlList:
    """Find out what a list is, and read it as it is consumed.

    Args:
        lines: with their line ends.
        url_column: the column of the URLs, by its name or its number from 1; None finds it.
        delimiter: the cell separator, if the lines are known to be a table.

    Raises:
        ConfigurationError: it is a table, and which column holds the URLs isn't clear, or it has no such column.
    """
    rest = iter(lines)
    sample = list(islice(rest, SAMPLE_LINES))
    table = find_table(sample, url_column, delimiter=delimiter)
    everything = enumerate(chain(sample, rest), 1)
    if table is None:
        return UrlList(table=None, has_commas=commas_in_urls(sample), entries=_of_lines(everything))
    return UrlList(table=table, entries=_of_rows(everything, table))


# ── a URL a line ──────────────────────────────────────────────────────────────────────────────────────────────────


def _of_lines(lines: Iterator[tuple[int, str]]) -> Iterator[Listed | Fault | Unlisted]:
    begun = False
    for number, line in lines:
        text = line.strip()
        if not text or text.startswith(("#", "// ")):
            continue
        if not begun and is_url_name(_plain(text)):
            begun = True  # the header of a table of one column
            continue
        begun = True
        yield from urls_in(text, number, {})


def urls_in(text: str, line: int, columns: dict[str, str]) -> Iterator[Listed | Fault]:
    """The URLs that a line or a cell holds, mostly one."""
    if BARE.fullmatch(text) and text.find("://", 8) < 0:
        yield _canonical(text, text, line, columns)
        return
    text = INVISIBLE.sub("", text).strip().strip(ENDS)
    if text.startswith("#"):
        return
    text = BULLET.sub("", COMMENT.sub("", text), count=1)
    pieces = BETWEEN.split(text)
    if len(pieces) > 1 and _may_be_one(text):
        yield Fault(
            line=line,
            text=text,
            why="one URL, or several?",
            hint="several go on a line each; within a URL a comma is written %2C, a semicolon %3B",
        )
        return
    for piece in pieces:
        alone = BESIDE.sub("", piece.strip()) if BEGINS.match(piece.strip()) else piece
        if bare := _unwrapped(alone):
            found = _listed(bare, text, line, columns)
            if alone != piece.strip() and isinstance(found, Listed):
                found = attrs.evolve(found, assumed=WORDS)
            yield found


def _may_be_one(text: str) -> bool:
    """Whether commas may separate the values of a query, such as ``?urls=https://a,https://b``."""
    query = text.partition("?")[2]
    first = BEGINS.search(query)
    return first is not None and query[: first.start()].endswith("=") and BETWEEN.search(query, first.end()) is not None


def _unwrapped(piece: str) -> str:
    """A URL without what is written around it."""
    while True:
        bare = piece.strip().rstrip(",;").strip()
        for opening, closing in WRAPPERS:
            if len(bare) > 1 and bare.startswith(opening) and bare.endswith(closing):
                bare = bare[1:-1]
        bare = bare.strip('"<>`')  # which no URL has, nor needs a partner
        if bare == piece:
            return bare
        piece = bare


def _plain(text: str) -> str:
    return _unwrapped(INVISIBLE.sub("", text))


def _listed(url: str, text: str, line: int, columns: dict[str, str]) -> Listed | Fault:
    assumed = None
    if not BEGINS.match(url) or url[:4].lower() == "www.":
        if not HOST_FIRST.fullmatch(url) or re.search(r"\s", url):
            meant = meant_url(url)
            hint = f"did you mean {meant}?" if meant else "what begins with # is left out"
            if text.startswith(("{", "[{", '["', "```json")):
                hint = "a JSON list cannot have comments or a code fence around it"
            return Fault(line=line, text=text, why="not an absolute URL (https://host/path)", hint=hint)
        if is_file_name(url):
            hint = f"write the whole URL, such as https://example.com/{url[:200]}"
            return Fault(line=line, text=text, why="a file's name, not a host's", hint=hint)
        url, assumed = f"https://{url}", NO_SCHEME
    elif any(map(str.isspace, url)):
        assumed = SPACES
    if UNREADABLE in url:
        return Fault(line=line, text=text, why="it has characters that can't be read", hint="--encoding NAME says how")
    if TWO_SCHEMES.match(url):
        return Fault(line=line, text=text, why="its scheme is there twice")
    if second := RUN_ON.search(url):
        return Fault(
            line=line,
            text=text,
            why="two URLs without a line end between them",
            hint=f"{second.group()[:200]} goes on a line of its own; within a URL :// is written %3A//",
        )
    return _canonical(url, text, line, columns, assumed)


def meant_url(text: str) -> str | None:
    """The URL that somebody meant who mistyped one, or wrote a link of Markdown; None where that is a guess."""
    if link := LINK.search(text):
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


def _canonical(
    url: str, text: str, line: int, columns: dict[str, str], assumed: Assumed | None = None
) -> Listed | Fault:
    try:
        return Listed(line=line, url=canonical(url), columns=columns, assumed=assumed)
    except MalformedInput as fault:
        return Fault(line=line, text=text, why=str(fault))


# ── a table ───────────────────────────────────────────────────────────────────────────────────────────────────────


def _of_rows(lines: Iterator[tuple[int, str]], table: Table) -> Iterator[Listed | Fault | Unlisted]:
    wanted = (line for number, line in lines if number >= table.first_line)
    reader = csv.reader(wanted, delimiter=table.delimiter, skipinitialspace=table.spaced, strict=True)
    width = len(table.names)
    before = table.first_line - 1
    while True:
        line = before + reader.line_num + 1
        try:
            cells = next(reader)
        except StopIteration:
            return
        except csv.Error as fault:
            yield Fault(line=line, text="", why=f"its quotes don't fit ({fault})", hint='within quotes " is written ""')
            return
        if table.has_comments and cells and cells[0].lstrip().startswith("#"):
            yield Unlisted(line=line, is_comment=True)
            continue
        if len(cells) > width and any(map(str.strip, cells[width:])):
            yield Fault(
                line=line,
                text=table.delimiter.join(cells),
                why=f"{len(cells)} cells where there are {width} columns",
                hint=f"a cell with {table.delimiter_name} inside is written in quotes",
            )
            continue
        cells += [""] * (width - len(cells))
        if not any(map(str.strip, cells)):
            continue
        others = {
            name: cell for name, cell in zip(table.names, cells, strict=False) if cell or name not in table.unnamed
        }
        others.pop(table.names[table.url], None)
        yield from urls_in_row(cells[table.url], line, others)


def urls_in_row(cell: str, line: int, columns: dict[str, str]) -> Iterator[Listed | Fault | Unlisted]:
    """Read the URL cell of a row, and report the row if the cell is empty or a placeholder."""
    url = cell.strip()
    if not BARE.match(url) and (url.startswith("#") or _plain(url).lower() in MISSING):
        yield Unlisted(line=line)
    else:
        yield from urls_in(url, line, columns)
