"""Input URLs from arguments, files and stdin. All input is read before the root is contacted.

URLs are deduplicated in input order, and each keeps the extra columns of all its rows. They are stored in a temporary
SQLite database that spills to disk. Assumptions about the input are printed to stderr, and invalid lines are reported
together in one error.
"""

from __future__ import annotations

import contextlib
import shutil
import sys
import tempfile
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, BinaryIO, Final

import attrs
import orjson

from swarm.apps.crawler.outputs.columns import free_names
from swarm.cli.base import print_notice, print_warning
from swarm.cli.flags import add_flags
from swarm.errors import ConfigurationError, MalformedInput
from swarm.system.files.scratch import ScratchDatabase, translate_scratch_errors
from swarm.system.net.urls import canonical, canonical_with_fragment, route_of

if TYPE_CHECKING:
    import sqlite3

    from swarm.apps.crawler.inputs.lists import InvalidLine, UrlList
    from swarm.apps.crawler.jobs.definition import JobDefinition

#: An argument that contains this is a URL, never a file name.
SCHEME: Final = "://"
STDIN: Final = "-"
SPOOL_BYTES: Final = 8 * 1024 * 1024
#: Limits on the number and length of the invalid lines that are shown.
MAX_SHOWN_ERRORS: Final = 5
MAX_SHOWN_CHARS: Final = 80

url_column_option = add_flags(["url_column"])
encoding_option = add_flags(["encoding"])


@attrs.frozen(kw_only=True)
class InputOptions:
    """Options for reading URL lists.

    Args:
        url_column: The column that holds the URLs, or None to detect it.
        columns: The extra columns to keep, or None for all.
        encoding: The file encoding, or None to detect it.
        reserved_names: Names that result fields already use. Columns with these names are renamed.
        max_columns_bytes: The size limit for one URL's extra columns, as JSON.
        sheet: The workbook sheet, or None for the first visible one that is not empty.
        keep_routes: Treat hash routes and other fragments as separate URLs.
    """

    url_column: str | None = None
    columns: str | None = None
    encoding: str | None = None
    reserved_names: Collection[str] = ()
    max_columns_bytes: int | None = None
    sheet: str | None = None
    keep_routes: bool = False

    @classmethod
    def of(cls, job: JobDefinition, **limits: Any) -> InputOptions:
        """Return a job's input options, with ``reserved_names`` and ``max_columns_bytes`` from ``limits``."""
        return cls(
            url_column=job.url_column,
            columns=job.columns,
            sheet=job.sheet,
            encoding=job.encoding,
            keep_routes=bool(job.spec.get("render")),
            **limits,
        )


class Urls:
    """An ordered set of canonical URLs with their extra columns.

    Once a URL's columns exceed ``max_columns_bytes`` as JSON, its further rows are ignored.

    Attributes:
        listed: The number of input URLs, including duplicates.
    """

    def __init__(self, database: sqlite3.Connection, *, max_columns_bytes: int | None) -> None:
        self._database = database
        self._max_bytes = max_columns_bytes
        self.listed = 0

    def __len__(self) -> int:
        return int(self._database.execute("SELECT count(*) FROM url").fetchone()[0])

    def __iter__(self) -> Iterator[tuple[str, list[dict[str, str]]]]:
        """Yield each URL with the extra columns of its rows."""
        for url, rows in self.texts():
            yield url, orjson.loads(f"[{rows}]") if rows else []

    def texts(self) -> Iterator[tuple[str, str]]:
        """Yield each URL with its extra columns as comma-separated JSON objects."""
        yield from self._database.execute("SELECT url, rows FROM url ORDER BY number")

    def add(self, found: Iterable[tuple[str, str]]) -> None:
        """Add URLs with their JSON-encoded columns, skipping duplicate rows."""
        self._database.executemany(
            "INSERT INTO url (url, rows) VALUES (?, ?) ON CONFLICT (url) DO UPDATE SET rows = CASE"
            " WHEN length(CAST(rows AS BLOB)) > ? OR instr(rows, excluded.rows) THEN rows"
            " WHEN rows = '' THEN excluded.rows ELSE rows || ',' || excluded.rows END",
            ((url, rows, self._max_bytes) for url, rows in found),
        )

    def longest(self) -> tuple[str, int]:
        """Return the URL with the largest extra columns, and their size in bytes."""
        row = self._database.execute(
            "SELECT url, length(CAST(rows AS BLOB)) AS size FROM url ORDER BY size DESC LIMIT 1"
        ).fetchone()
        return row or ("", 0)


@contextlib.contextmanager
def open_urls(sources: Sequence[str], options: InputOptions) -> Iterator[Urls]:
    """Read the URLs from all sources.

    Raises:
        ConfigurationError: A line is not a valid URL, or a file is not a URL list.
    """
    database = ScratchDatabase("url (number INTEGER PRIMARY KEY, url TEXT UNIQUE, rows TEXT)")
    with translate_scratch_errors(), contextlib.closing(database):
        urls = Urls(database.connection, max_columns_bytes=options.max_columns_bytes)
        errors = _LineErrors()
        for source in sources:
            if is_file(source) or source == STDIN:
                urls.add(_read_source(source, options, errors, urls))
            else:
                urls.add(_read_argument(source, options, urls))
        errors.raise_if_any()
        url, size_bytes = urls.longest()
        if options.max_columns_bytes is not None and size_bytes > options.max_columns_bytes:
            raise ConfigurationError(
                f"the extra columns of {url} take at least {size_bytes} bytes; the limit per task is "
                f"{options.max_columns_bytes}",
                hint="select fewer with --columns NAME,NAME, or drop them with --columns none",
            )
        yield urls


def is_file(source: str) -> bool:
    """Return whether an argument is a file name, as opposed to a URL or ``-``."""
    return source != STDIN and SCHEME not in source


def _read_argument(source: str, options: InputOptions, urls: Urls) -> Iterator[tuple[str, str]]:
    try:
        yield canonical_with_fragment(source) if options.keep_routes else canonical(source), ""
        if not options.keep_routes and route_of(source):
            print_warning(f"ignored the #/ route of {source}; to open it, use --render auto")
    except MalformedInput as exc:
        raise ConfigurationError(f"invalid URL {source!r}: {exc}") from exc
    urls.listed += 1


def _read_source(source: str, options: InputOptions, errors: _LineErrors, urls: Urls) -> Iterator[tuple[str, str]]:
    from swarm.apps.crawler.inputs.lists import Assumption, InvalidLine, SkippedRow

    source_name = "stdin" if source == STDIN else source
    notes = _Notes(source_name)
    before = urls.listed, errors.count
    with _open(source) as file, contextlib.ExitStack() as stack:
        try:
            url_list = stack.enter_context(_open_list(file, options, notes))
        except MalformedInput as exc:
            raise ConfigurationError(f"{source_name} is {exc}, not a list of URLs", hint=exc.hint) from exc
        except ConfigurationError as exc:
            raise ConfigurationError(f"{source_name}: {exc}", hint=exc.hint) from exc
        names = _select_columns(source_name, url_list.table, options) if url_list.table else {}
        for entry in url_list.entries:
            if isinstance(entry, InvalidLine):
                errors.add(source_name, entry)
            elif isinstance(entry, SkippedRow):
                kind = "that begin with #" if entry.is_comment else "without a URL"
                notes.count(f"skipped rows {kind}", entry.line)
            else:
                if isinstance(entry.assumed, Assumption):
                    notes.count(f"URLs {entry.assumed.what}", entry.line, entry.url)
                if entry.route and not options.keep_routes:
                    notes.count("URLs without their #/ route, which needs --render auto", entry.line, entry.url)
                urls.listed += 1
                cells = {names[name]: cell for name, cell in entry.columns.items() if name in names}
                url = entry.url + entry.fragment if options.keep_routes else entry.url
                yield url, orjson.dumps(cells).decode() if cells else ""
    if (urls.listed, errors.count) == before:
        raise ConfigurationError(f"{source_name} contains no URLs")
    if url_list.has_commas:
        notes.report("commas and semicolons were read as part of the URLs; use --url-column 1 to read a table")
    notes.report_counts()


@contextlib.contextmanager
def _open_list(file: BinaryIO, options: InputOptions, notes: _Notes) -> Iterator[UrlList]:
    """Choose a reader by the file's content, because stdin has no name and extensions are often wrong."""
    from swarm.apps.crawler.inputs.json_lists import read_json
    from swarm.apps.crawler.inputs.lists import read_list
    from swarm.apps.crawler.inputs.plain_text import is_workbook, open_text

    if is_workbook(file):
        from swarm.apps.crawler.inputs.workbook import read_sheet

        sheet = read_sheet(file, options.sheet)
        for note in sheet.notes:
            notes.report(note)
        yield read_list(sheet.lines, url_column=options.url_column, delimiter="\t" if sheet.is_table else None)
        return
    text = open_text(file, encoding=options.encoding)
    with text.lines:
        if text.is_json:
            if text.guessed:
                notes.report(f"not valid UTF-8, read as {text.encoding}; override with --encoding")
            yield read_json(text.lines, url_column=options.url_column)
        else:
            lines = notes.report_guessed_encoding(text.lines, text.encoding) if text.guessed else text.lines
            yield read_list(lines, url_column=options.url_column)


def _open(source: str) -> BinaryIO:
    """Open a source as a seekable file."""
    try:
        file: Any = sys.stdin.buffer if source == STDIN else open(source, "rb")  # noqa: SIM115 -- the caller closes it
    except FileNotFoundError as exc:
        from swarm.apps.crawler.inputs.lists import suggest_url

        suggestion = suggest_url(source)
        hint = f"if this is a URL, add the scheme: {suggestion}" if suggestion else "pass a file, a URL, or - for stdin"
        raise ConfigurationError(f"file not found: {source}", hint=hint) from exc
    if source != STDIN and file.seekable():
        return file  # type: ignore[no-any-return]
    spool: Any = tempfile.SpooledTemporaryFile(SPOOL_BYTES)  # noqa: SIM115
    shutil.copyfileobj(file, spool)
    spool.seek(0)
    return spool  # type: ignore[no-any-return]


def _select_columns(source_name: str, table: Any, options: InputOptions) -> dict[str, str]:
    """Map the input columns to keep to their output names, and print the selection."""
    others = [name for number, name in enumerate(table.names) if number != table.url]
    if options.columns is not None:
        requested = [name.strip().casefold() for name in options.columns.split(",")]
        unknown = [name for name in requested if name not in map(str.casefold, others)]
        if unknown and requested != ["none"]:
            raise ConfigurationError(
                f"{source_name}: no column named {unknown[0]}", hint=f"available columns: {', '.join(others)}"
            )
        others = [name for name in others if name.casefold() in requested]
    names = free_names(others, options.reserved_names)
    shown = ", ".join(new if new == name else f"{name} (as {new})" for name, new in names.items())
    suffix = f"; copying {shown} to the results" if shown else ""
    print_notice(f"{source_name} is a table: reading URLs from {table.names[table.url]}{suffix}")
    return names


class _Notes:
    """Assumptions made about a URL list. Each is reported once, with its count and first line."""

    def __init__(self, source_name: str) -> None:
        self.source_name = source_name
        self.counts: dict[str, int] = {}
        self.first: dict[str, str] = {}

    def report(self, message: str) -> None:
        print_notice(f"{self.source_name}: {message}")

    def count(self, message: str, line: int, url: str | None = None) -> None:
        self.counts[message] = self.counts.get(message, 0) + 1
        self.first.setdefault(message, f"line {line}" + (f", read as {url}" if url else ""))

    def report_counts(self) -> None:
        for what, count in self.counts.items():
            self.report(f"{what}: {count}, first on {self.first[what]}")

    def report_guessed_encoding(self, lines: Iterable[str], encoding: str) -> Iterator[str]:
        """Yield the lines, and show the first one that the guessed encoding affects."""
        from swarm.apps.crawler.inputs.plain_text import UNREADABLE

        reported = False
        for line in lines:
            if not reported and not line.isascii() and (encoding != "utf-8" or UNREADABLE in line):
                reported = True
                problem = f"not UTF-8, read as {encoding}" if encoding != "utf-8" else "contains invalid UTF-8"
                self.report(f"{problem}: {_abbreviate(line.strip())}; override with --encoding")
            yield line


class _LineErrors:
    """A collector of invalid input lines."""

    def __init__(self) -> None:
        self.count = 0
        self.shown: list[str] = []
        self.hint: str | None = None

    def add(self, source_name: str, error: InvalidLine) -> None:
        self.count += 1
        if self.count == 1:
            self.hint = error.hint
        if self.count <= MAX_SHOWN_ERRORS:
            prefix = f"invalid URL {_abbreviate(error.text)}: " if error.text else ""
            self.shown.append(f"{source_name}:{error.line}: {prefix}{error.why}")

    def raise_if_any(self) -> None:
        if self.count == 1:
            raise ConfigurationError(self.shown[0], hint=self.hint)
        if self.count:
            more = [f"and {self.count - len(self.shown)} more"] if self.count > len(self.shown) else []
            hint = [self.hint] if self.hint else []
            raise ConfigurationError(f"{self.count} lines are invalid", hint="\n".join([*self.shown, *more, *hint]))


def _abbreviate(text: str) -> str:
    return repr(text if len(text) <= MAX_SHOWN_CHARS else f"{text[: MAX_SHOWN_CHARS - 1]}…")
