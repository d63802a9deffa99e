"""Detection of a table's delimiter, header and URL column from its first lines.

URLs may contain commas, so input counts as a table only if it has a header, tabs, quotes or text next to the URLs.
"""

from __future__ import annotations

import csv
import re
from collections.abc import Callable, Mapping, Sequence
from typing import Final

import attrs

from swarm.errors import ConfigurationError

DELIMITERS: Final = "\t;,"
DELIMITER_NAMES: Final = {"\t": "a tab", ";": "a semicolon", ",": "a comma"}
#: Common names of a URL column in spreadsheets and tool exports, most reliable first.
URL_NAMES: Final = (
    *("url", "urls", "address", "link", "links", "href", "loc", "uri", "page url", "page", "pages", "top pages"),
    *("landing page", "website", "web site", "site", "webpage", "homepage", "domain"),
)
URL_START: Final = re.compile(r"[a-z][a-z0-9+.-]*://|www\.", re.IGNORECASE)
#: A host name with a path, without a scheme.
HOST_FIRST: Final = re.compile(r"(?:[\w-]+\.)+[^\W\d_]{2,}(?::[0-9]+)?(?:[/?#].*)?", re.DOTALL)
#: File names that resemble host names. .zip, .md and .sh are omitted because they are top-level domains.
FILE_NAME: Final = re.compile(
    r"[^/?#:]+\.(?:pdf|html?|xhtml|php|aspx?|jsp|txt|csv|tsv|json|jsonl|xml|docx?|xlsx?|pptx?|odt|ods|rtf|epub|parquet"
    r"|png|jpe?g|gif|svg|webp|bmp|tiff?|mp3|mp4|css|js|gz|tar|exe|log|bak|ya?ml)(?:[:/?#].*)?",
    re.IGNORECASE | re.DOTALL,
)
#: Zero-width characters and ANSI escape sequences left over from copying and pasting.
INVISIBLE: Final = re.compile("[\u00ad\u200b\u2060\ufeff]|\x1b\\[[0-9;]*[A-Za-z]")
#: Excel's delimiter declaration.
SEPARATOR_LINE: Final = re.compile(r'"?sep=(.)"?[;,\s]*', re.IGNORECASE)


@attrs.frozen(kw_only=True)
class Table:
    """The layout of a table. One that is read from JSON has only ``names`` and ``url``.

    Args:
        delimiter: The cell delimiter.
        names: The column names, made unique.
        unnamed: The generated names of columns without a header.
        url: The index of the URL column.
        first_line: The 1-based line number of the first data row.
        spaced: True if delimiters are followed by spaces.
        has_comments: True if rows that start with # are comments. False if all rows do (#1, #2).
    """

    delimiter: str = ""
    names: tuple[str, ...]
    unnamed: frozenset[str] = frozenset()
    url: int
    first_line: int = 1
    spaced: bool = False
    has_comments: bool = False

    @property
    def delimiter_name(self) -> str:
        """The delimiter's name, for messages."""
        return DELIMITER_NAMES.get(self.delimiter, self.delimiter)


@attrs.frozen
class _Row:
    line: int  #: the row's first line
    next_line: int
    cells: list[str]

    @property
    def filled(self) -> int:
        return sum(map(bool, self.cells))


def find_table(sample: Sequence[str], url_column: str | None = None, *, delimiter: str | None = None) -> Table | None:
    """Detect the layout of a table.

    Args:
        sample: The first lines, including their line endings.
        url_column: The name or 1-based number of the URL column. If given, the input is treated as a table.
        delimiter: The cell delimiter, if the input is known to be a table.

    Returns:
        The layout, or None if the input is not a table.

    Raises:
        ConfigurationError: The URL column is ambiguous or does not exist.
    """
    declaration = SEPARATOR_LINE.fullmatch(INVISIBLE.sub("", sample[0])) if sample else None
    forced = declaration is not None or url_column is not None or delimiter is not None
    layouts = [
        _CandidateLayout(sample, candidate, skipped=int(declaration is not None), forced=forced)
        for candidate in (declaration.group(1) if declaration else delimiter or DELIMITERS)
    ]
    tables = [layout for layout in layouts if forced or layout.is_table]
    return max(tables, key=lambda layout: layout.rank).table(url_column) if tables else None


def commas_in_urls(sample: Sequence[str]) -> bool:
    """Return whether a plain list might be a table, because all lines have equally many commas or semicolons."""
    for delimiter in ",;":
        rows = _CandidateLayout(sample, delimiter, skipped=0, forced=False).rows
        if len(rows) > 1 and len({len(row.cells) for row in rows}) == 1 and len(rows[0].cells) > 1:
            return all(row.cells[-1] and not URL_START.match(row.cells[-1]) for row in rows)
    return False


class _CandidateLayout:
    """A sample parsed with one candidate delimiter."""

    def __init__(self, sample: Sequence[str], delimiter: str, *, skipped: int, forced: bool) -> None:
        self.delimiter = delimiter
        self.spaced = delimiter != "\t" and _is_spaced(sample[skipped:], delimiter)
        quoted_first = re.compile(rf'\ufeff?"[^"]*"{re.escape(delimiter)}\s*\S')  # not a list's `"URL",`
        self.quoted = any(map(quoted_first.match, sample))
        self.rows = self._read(sample, skipped)
        with_url = (number for number, row in enumerate(self.rows) if any(map(_is_url, row.cells)))
        self.first_url = next(with_url, None)
        self.header = self._find_header(1 if forced else 2)
        self.data = self.rows[0 if self.header is None else self.header + 1 :]
        self.width = len(self.rows[self.header].cells if self.header is not None else self._widest())

    def _read(self, sample: Sequence[str], skipped: int) -> list[_Row]:
        reader = csv.reader(sample[skipped:], delimiter=self.delimiter, skipinitialspace=self.spaced)
        rows, line = [], skipped + 1
        try:
            for cells in reader:
                next_line = skipped + reader.line_num + 1
                row = _Row(line, next_line, [INVISIBLE.sub("", cell).strip() for cell in cells])
                comment = row.cells and row.cells[0].startswith("#") and not _has_url_header(row)
                if row.filled and not comment:
                    rows.append(row)
                line = next_line
        except csv.Error:
            pass  # an unclosed quote, which is reported when the rows are read
        return rows

    def _widest(self) -> list[str]:
        return max((row.cells for row in self.data), key=len, default=[])

    def _find_header(self, min_cells: int) -> int | None:
        """Return the index of the row that names a URL column, or else of the fullest row above the first URL."""
        candidates = [
            number
            for number, row in enumerate(self.rows[: self.first_url])
            if row.filled >= min_cells and not any("://" in cell for cell in row.cells)
        ]
        with_url_name = [number for number in candidates if _has_url_header(self.rows[number])]
        if with_url_name or self.first_url is None:
            return with_url_name[0] if with_url_name else None
        return max(candidates, key=lambda number: self.rows[number].filled, default=None)

    @property
    def is_table(self) -> bool:
        if self.header is not None:
            return not self.data or any(len(row.cells) > 1 for row in self.data)
        rows = [row for row in self.data if any(map(_is_url, row.cells))]
        full_rows = [row for row in rows if len(row.cells) == self.width]
        if self.width < 2 or len(full_rows) < 0.8 * len(self.data):
            return False
        uncommented = [row for row in rows if not any(" #" in cell for cell in row.cells)]
        others = [cell for row in uncommented for cell in row.cells if cell and not _is_url(cell)]
        if not others:
            return False  # several URLs per line
        has_columns = self.delimiter == "\t" or self.quoted or any(not _is_url(row.cells[0]) for row in rows)
        return has_columns or any(" " in cell for cell in others)

    @property
    def rank(self) -> tuple[bool, bool, float, int]:
        """The sort key for choosing between delimiters. Higher is better."""
        names_url = self.header is not None and _has_url_header(self.rows[self.header])
        consistency = sum(len(row.cells) == self.width for row in self.data) / max(1, len(self.data))
        return (
            self.width > 1 and names_url,
            self.width > 1 and self.header is not None,
            round(consistency, 1),
            self.width,
        )

    def table(self, url_column: str | None) -> Table:
        header = self.rows[self.header].cells if self.header is not None else []
        names: list[str] = []
        unnamed = set()
        for number in range(self.width):
            name = base = header[number] if number < len(header) and header[number] else f"column_{number + 1}"
            if number >= len(header) or not header[number]:
                unnamed.add(name)
            suffix = 2
            while name in names:
                name, suffix = f"{base}_{suffix}", suffix + 1
            names.append(name)
        return Table(
            delimiter=self.delimiter,
            names=tuple(names),
            unnamed=frozenset(unnamed),
            url=find_url_column({name: self._filled_cells(number) for number, name in enumerate(names)}, url_column),
            first_line=self.rows[self.header].next_line if self.header is not None else self._first_line(),
            spaced=self.spaced,
            has_comments=bool(self.data),  # ``data`` excludes rows that start with #
        )

    def _first_line(self) -> int:
        return self.rows[0].line if self.rows else 1

    def _filled_cells(self, column: int) -> list[str]:
        return [row.cells[column] for row in self.data if column < len(row.cells) and row.cells[column]]


def find_url_column(samples: Mapping[str, Sequence[str]], wanted: str | None) -> int:
    """Return the index of the URL column, given some non-empty cells of each column.

    Raises:
        ConfigurationError: The choice is ambiguous, or the wanted column does not exist.
    """
    names = list(samples)
    if wanted is not None:
        for number, name in enumerate(names):
            if name.casefold() == wanted.strip().casefold() or (wanted == str(number + 1) and wanted not in names):
                return number
        raise ConfigurationError(f"there is no column {wanted}", hint=f"the columns are {_format_names(names)}")
    for predicate in (_is_url, _is_host_first):
        candidates = [number for number, name in enumerate(names) if _mostly(samples[name], predicate)]
        if candidates:
            break
    else:
        candidates = [number for number, name in enumerate(names) if is_url_name(name)]
    ranked = sorted((_name_rank(names[number]), number) for number in candidates)
    if not ranked:
        raise ConfigurationError("no column contains URLs", hint=f"set --url-column to one of {_format_names(names)}")
    if len(ranked) > 1 and ranked[0][0] == ranked[1][0]:
        choices = _format_names([names[number] for number in candidates])
        raise ConfigurationError(f"several columns contain URLs: {choices}", hint="choose one with --url-column")
    return ranked[0][1]


def _mostly(cells: Sequence[str], predicate: Callable[[str], bool]) -> bool:
    return 2 * sum(map(predicate, cells)) > len(cells)


def is_url_name(name: str) -> bool:
    """Return whether a name is typical of a URL column."""
    return _normalize_name(name) in URL_NAMES


def _normalize_name(name: str) -> str:
    """Normalize a column name. Underscores are stripped because exported results use ``_url``."""
    return INVISIBLE.sub("", name).strip("_ \"'").lower()


def _is_spaced(lines: Sequence[str], delimiter: str) -> bool:
    """Return whether spaces after delimiters are padding: before quotes, or throughout the first row."""
    first = next((line for line in lines if delimiter in line), "")
    return any(f'{delimiter} "' in line for line in lines) or first.count(delimiter) == first.count(f"{delimiter} ") > 0


def is_address(cell: str) -> bool:
    """Return whether a cell is a URL, with or without a scheme."""
    return _is_url(cell) or _is_host_first(cell)


def _is_url(cell: str) -> bool:
    return URL_START.match(cell.lstrip("\"'<(")) is not None and len(cell.split()) == 1


def _is_host_first(cell: str) -> bool:
    return HOST_FIRST.fullmatch(cell) is not None and not is_file_name(cell)


def is_file_name(text: str) -> bool:
    """Return whether an apparent host name is really a file name."""
    return FILE_NAME.fullmatch(text) is not None


def _has_url_header(row: _Row) -> bool:
    return any(map(is_url_name, row.cells))


def _name_rank(name: str) -> int:
    """Rank a name as the name of the URL column. Lower is more likely."""
    name = _normalize_name(name)
    if name in URL_NAMES:
        return URL_NAMES.index(name)
    return len(URL_NAMES) + ("url" not in name)


def _format_names(names: Sequence[str]) -> str:
    return ", ".join(names[:20]) + (" …" if len(names) > 20 else "")
