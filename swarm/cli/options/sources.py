"""The URLs that a command is given: as arguments, in files, on stdin. Read whole before anything is asked of the door.

Each URL is there once, in the order of the lists, with the cells of all rows that have it. They are kept in a database
of SQLite's own making, in memory while they are few and on disk when they are many; it is gone with the program. What
was assumed of a list is told on stderr, what can't be read is one error for all lines.
"""

from __future__ import annotations

import contextlib
import shutil
import sqlite3
import sys
import tempfile
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, BinaryIO, Final

import attrs
import click
import orjson

from swarm.errors import ConfigurationError, MalformedInput, SwarmError

if TYPE_CHECKING:
    from swarm.urls.lists import UrlList

__all__ = ["Urls", "columns_option", "encoding_option", "is_file", "open_urls", "url_column_option"]

#: A scheme, a colon and something behind it: an argument of this shape is a URL, never a file.
SCHEME: Final = "://"
STDIN: Final = "-"
SPOOL_BYTES: Final = 8 * 1024 * 1024
#: How much of the database is kept in memory.
CACHE_KIB: Final = 64 * 1024
#: Of many lines that can't be read the first few are shown, each up to a length that fits a line.
SHOWN_FAULTS: Final = 5
SHOWN_CHARACTERS: Final = 80

url_column_option = click.option(
    "--url-column", metavar="NAME", help="The column or JSON key of the URLs, or its number.  [default: found]"
)
columns_option = click.option(
    "--columns", metavar="NAME,...", help="Which other columns come back with the results, or none.  [default: all]"
)
sheet_option = click.option("--sheet", metavar="NAME", help="The sheet of an .xlsx file to read.  [default: the first]")
encoding_option = click.option(
    "--encoding", metavar="NAME", help="What the lists are in, such as windows-1252.  [default: found]"
)


@attrs.frozen(kw_only=True)
class Reading:
    """How lists are read.

    Args:
        url_column: the column of a table's URLs; None finds it.
        columns: which of the others are kept; None keeps all.
        encoding: what the files are in; None finds it.
        taken: names that a column can't have beside the results.
        room_bytes: how long the other cells of one URL may be, as JSON.
        sheet: the sheet of a workbook; None selects the first visible one that is not empty.
    """

    url_column: str | None = None
    columns: str | None = None
    encoding: str | None = None
    taken: Collection[str] = ()
    room_bytes: int | None = None
    sheet: str | None = None


class Urls:
    """URLs in their canonical form, each once.

    Args:
        database: where they are kept.
        room_bytes: how long the cells of one URL may be, as JSON; once they are longer no row is added to them.

    Attributes:
        listed: how many there are in the lists, those that are there twice included.
    """

    def __init__(self, database: sqlite3.Connection, *, room_bytes: int | None) -> None:
        self._database = database
        self._room_bytes = room_bytes
        self.listed = 0

    def __len__(self) -> int:
        return int(self._database.execute("SELECT count(*) FROM url").fetchone()[0])

    def __iter__(self) -> Iterator[tuple[str, list[dict[str, str]]]]:
        """Each URL, with the other cells of its rows."""
        for url, rows in self.texts():
            yield url, orjson.loads(f"[{rows}]") if rows else []

    def texts(self) -> Iterator[tuple[str, str]]:
        """Each URL, with the other cells of its rows as JSON: objects with commas between them."""
        yield from self._database.execute("SELECT url, rows FROM url ORDER BY number")

    def add(self, found: Iterable[tuple[str, str]]) -> None:
        """Add URLs with their cells as JSON; a row that is there already isn't added again."""
        self._database.executemany(
            "INSERT INTO url (url, rows) VALUES (?, ?) ON CONFLICT (url) DO UPDATE SET rows = CASE"
            " WHEN length(CAST(rows AS BLOB)) > ? OR instr(rows, excluded.rows) THEN rows"
            " WHEN rows = '' THEN excluded.rows ELSE rows || ',' || excluded.rows END",
            ((url, rows, self._room_bytes) for url, rows in found),
        )

    def longest(self) -> tuple[str, int]:
        """The URL with the longest cells, and their length as JSON, bytes."""
        found = self._database.execute(
            "SELECT url, length(CAST(rows AS BLOB)) AS size FROM url ORDER BY size DESC LIMIT 1"
        ).fetchone()
        return found or ("", 0)


@contextlib.contextmanager
def open_urls(sources: Sequence[str], reading: Reading) -> Iterator[Urls]:
    """Read all sources.

    Raises:
        ConfigurationError: a line isn't a URL, or a file isn't a list; the message says where and what it is.
    """
    with _told_when_full(), contextlib.closing(sqlite3.connect("", isolation_level=None)) as database:
        for setting in ("journal_mode = OFF", "synchronous = OFF", f"cache_size = -{CACHE_KIB}"):
            database.execute(f"PRAGMA {setting}")
        database.execute("BEGIN")
        database.execute("CREATE TABLE url (number INTEGER PRIMARY KEY, url TEXT UNIQUE, rows TEXT)")
        urls = Urls(database, room_bytes=reading.room_bytes)
        faults = _Faults()
        for source in sources:
            if is_file(source) or source == STDIN:
                urls.add(_of_list(source, reading, faults, urls))
            else:
                urls.add(_of_argument(source, urls))
        faults.end()
        url, size_bytes = urls.longest()
        if reading.room_bytes is not None and size_bytes > reading.room_bytes:
            raise ConfigurationError(
                f"the other columns of {url} have {size_bytes} bytes or more; {reading.room_bytes} can go with a task",
                hint="--columns NAME,NAME keeps some of them, --columns none keeps none",
            )
        yield urls


@contextlib.contextmanager
def _told_when_full() -> Iterator[None]:
    try:
        yield
    except sqlite3.OperationalError as fault:
        raise SwarmError(f"the URLs can't be kept: {fault}", hint="TMPDIR names another directory for them") from fault


def is_file(source: str) -> bool:
    """Whether an argument names a file, not stdin and not a URL."""
    return source != STDIN and SCHEME not in source


def _of_argument(source: str, urls: Urls) -> Iterator[tuple[str, str]]:
    from swarm.urls.canonical import canonical

    try:
        yield canonical(source), ""
    except MalformedInput as fault:
        raise ConfigurationError(f"argument: {source!r} can't be fetched: {fault}") from fault
    urls.listed += 1


def _of_list(source: str, reading: Reading, faults: _Faults, urls: Urls) -> Iterator[tuple[str, str]]:
    from swarm.urls.lists import Assumed, Fault, Unlisted

    place = "stdin" if source == STDIN else source
    notes = _Notes(place)
    before = urls.listed, faults.count
    with _open(source) as file, contextlib.ExitStack() as stack:
        try:
            found = stack.enter_context(_open_list(file, reading, notes))
        except MalformedInput as exc:
            raise ConfigurationError(f"{place} is {exc}, not a list of URLs", hint=exc.hint) from exc
        except ConfigurationError as exc:
            raise ConfigurationError(f"{place}: {exc}", hint=exc.hint) from exc
        names = _kept_columns(place, found.table, reading) if found.table else {}
        for entry in found.entries:
            if isinstance(entry, Fault):
                faults.add(place, entry)
            elif isinstance(entry, Unlisted):
                what = "that begin with #" if entry.is_comment else "without a URL"
                notes.count(f"rows {what}, left out", entry.line)
            else:
                if isinstance(entry.assumed, Assumed):
                    notes.count(f"URLs {entry.assumed.what}", entry.line, entry.url)
                urls.listed += 1
                cells = {names[name]: cell for name, cell in entry.columns.items() if name in names}
                yield entry.url, orjson.dumps(cells).decode() if cells else ""
    if (urls.listed, faults.count) == before:
        raise ConfigurationError(f"{place} holds no URL")
    if found.has_commas:
        notes.say("commas and semicolons are taken as parts of the URLs; --url-column 1 reads a table")
    notes.end()


@contextlib.contextmanager
def _open_list(file: BinaryIO, reading: Reading, notes: _Notes) -> Iterator[UrlList]:
    """Choose a reader by the file's content, because stdin has no name and extensions are often wrong."""
    from swarm.urls.json_lists import read_json
    from swarm.urls.lists import read_list
    from swarm.urls.plain_text import is_workbook, open_text

    if is_workbook(file):
        from swarm.urls.workbook import read_sheet

        sheet = read_sheet(file, reading.sheet)
        for note in sheet.notes:
            notes.say(note)
        yield read_list(sheet.lines, url_column=reading.url_column, delimiter="\t" if sheet.is_table else None)
        return
    text = open_text(file, encoding=reading.encoding)
    with text.lines:
        if text.is_json:
            if text.guessed:
                notes.say(f"not valid UTF-8, read as {text.encoding}; --encoding names another")
            yield read_json(text.lines, url_column=reading.url_column)
        else:
            lines = notes.of_guess(text.lines, text.encoding) if text.guessed else text.lines
            yield read_list(lines, url_column=reading.url_column)


def _open(source: str) -> BinaryIO:
    """A source as a file that can be read twice."""
    try:
        file: Any = sys.stdin.buffer if source == STDIN else open(source, "rb")  # noqa: SIM115 -- the caller closes it
    except FileNotFoundError as fault:
        from swarm.urls.lists import meant_url

        meant = meant_url(source)
        hint = f"a URL needs its scheme: {meant}" if meant else "give a file, a URL or - for stdin"
        raise ConfigurationError(f"there is no file {source}", hint=hint) from fault
    if source != STDIN and file.seekable():
        return file  # type: ignore[no-any-return]
    kept: Any = tempfile.SpooledTemporaryFile(SPOOL_BYTES)  # noqa: SIM115
    shutil.copyfileobj(file, kept)
    kept.seek(0)
    return kept  # type: ignore[no-any-return]


def _kept_columns(place: str, table: Any, reading: Reading) -> dict[str, str]:
    """The columns that come back, with the names that they have then; told on stderr."""
    from swarm.outputs.columns import free_names

    others = [name for number, name in enumerate(table.names) if number != table.url]
    if reading.columns is not None:
        wanted = [name.strip().casefold() for name in reading.columns.split(",")]
        unknown = [name for name in wanted if name not in map(str.casefold, others)]
        if unknown and wanted != ["none"]:
            raise ConfigurationError(f"{place}: there is no column {unknown[0]}", hint=f"there are {', '.join(others)}")
        others = [name for name in others if name.casefold() in wanted]
    names = free_names(others, reading.taken)
    shown = ", ".join(new if new == name else f"{name} (as {new})" for name, new in names.items())
    back = f"; {shown} {'comes' if len(names) == 1 else 'come'} back with the results" if shown else ""
    click.echo(f"{place} is a table: the URLs are those of {table.names[table.url]}{back}", err=True)
    return names


class _Notes:
    """What was assumed of a list: said once, with how often and where first."""

    def __init__(self, place: str) -> None:
        self.place = place
        self.counts: dict[str, int] = {}
        self.first: dict[str, str] = {}

    def say(self, what: str) -> None:
        click.echo(f"{self.place}: {what}", err=True)

    def count(self, what: str, line: int, url: str | None = None) -> None:
        self.counts[what] = self.counts.get(what, 0) + 1
        self.first.setdefault(what, f"line {line}" + (f", taken as {url}" if url else ""))

    def end(self) -> None:
        for what, count in self.counts.items():
            self.say(f"{what}: {count}, the first on {self.first[what]}")

    def of_guess(self, lines: Iterable[str], encoding: str) -> Iterator[str]:
        """Show how the first characters were read of which the encoding is a guess."""
        from swarm.urls.plain_text import UNREADABLE

        told = False
        for line in lines:
            if not told and not line.isascii() and (encoding != "utf-8" or UNREADABLE in line):
                told = True
                how = f"not UTF-8, read as {encoding}" if encoding != "utf-8" else "not UTF-8 everywhere"
                self.say(f"{how}: {_short(line.strip())}; --encoding names another")
            yield line


class _Faults:
    """Lines that aren't URLs."""

    def __init__(self) -> None:
        self.count = 0
        self.shown: list[str] = []
        self.hint: str | None = None

    def add(self, place: str, fault: Any) -> None:
        self.count += 1
        if self.count == 1:
            self.hint = fault.hint
        if self.count <= SHOWN_FAULTS:
            what = f"{_short(fault.text)} can't be fetched: " if fault.text else ""
            self.shown.append(f"{place}:{fault.line}: {what}{fault.why}")

    def end(self) -> None:
        """Raise them as one error, if there are any."""
        if self.count == 1:
            raise ConfigurationError(self.shown[0], hint=self.hint)
        if self.count:
            more = [f"and {self.count - len(self.shown)} more"] if self.count > len(self.shown) else []
            hint = [self.hint] if self.hint else []
            raise ConfigurationError(
                f"{self.count} lines can't be fetched", hint="\n".join([*self.shown, *more, *hint])
            )


def _short(text: str) -> str:
    return repr(text if len(text) <= SHOWN_CHARACTERS else f"{text[: SHOWN_CHARACTERS - 1]}…")
