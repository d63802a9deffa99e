"""Tables with a column of URLs: whether lines are one, what separates its cells, and which column it is.

A plain list, whose URLs may have commas, isn't taken for a table: that needs a header, a tab, quotes, or words beside
the URLs. This module reads the first lines only and knows nothing of single rows.
"""

from __future__ import annotations

import csv
import re
from collections.abc import Callable, Mapping, Sequence
from typing import Final

import attrs

from swarm.errors import ConfigurationError

__all__ = ["BEGINS", "HOST_FIRST", "INVISIBLE", "Table", "commas_in_urls", "find_table", "is_file_name", "is_url_name"]

DELIMITERS: Final = "\t;,"
DELIMITER_NAMES: Final = {"\t": "a tab", ";": "a semicolon", ",": "a comma"}
#: What a column of URLs is called, the surest first: by people, browsers, crawlers and search consoles.
URL_NAMES: Final = (
    *("url", "urls", "address", "link", "links", "href", "loc", "uri", "page url", "page", "pages", "top pages"),
    *("landing page", "website", "web site", "site", "webpage", "homepage", "domain"),
)
BEGINS: Final = re.compile(r"[a-z][a-z0-9+.-]*://|www\.", re.IGNORECASE)
#: A host name with a path, without a scheme.
HOST_FIRST: Final = re.compile(r"(?:[\w-]+\.)+[^\W\d_]{2,}(?::[0-9]+)?(?:[/?#].*)?", re.DOTALL)
#: What looks like a host and is a file: endings that are no top-level domain (.zip, .md and .sh are).
FILE_NAME: Final = re.compile(
    r"[^/?#:]+\.(?:pdf|html?|xhtml|php|aspx?|jsp|txt|csv|tsv|json|jsonl|xml|docx?|xlsx?|pptx?|odt|ods|rtf|epub|parquet"
    r"|png|jpe?g|gif|svg|webp|bmp|tiff?|mp3|mp4|css|js|gz|tar|exe|log|bak|ya?ml)(?:[:/?#].*)?",
    re.IGNORECASE | re.DOTALL,
)
#: Characters without width that copying from pages and documents leaves in the middle of a word, and a terminal's
#: colours.
INVISIBLE: Final = re.compile("[\u00ad\u200b\u2060\ufeff]|\x1b\\[[0-9;]*[A-Za-z]")
#: The line by which Excel is told what separates cells.
SEPARATOR_LINE: Final = re.compile(r'"?sep=(.)"?[;,\s]*', re.IGNORECASE)


@attrs.frozen(kw_only=True)
class Table:
    """How a table is laid out.

    Args:
        delimiter: what stands between cells.
        names: its columns, each name once.
        unnamed: those of them that the table has no name for.
        url: the position of the one that holds the URLs.
        first_line: where the rows begin, from 1.
        spaced: whether spaces follow the delimiters.
        has_comments: whether a row that begins with # is one, rather than each beginning so (#1, #2).
    """

    delimiter: str
    names: tuple[str, ...]
    unnamed: frozenset[str]
    url: int
    first_line: int
    spaced: bool
    has_comments: bool

    @property
    def delimiter_name(self) -> str:
        """The delimiter in words."""
        return DELIMITER_NAMES.get(self.delimiter, self.delimiter)


@attrs.frozen
class _Row:
    line: int  #: on which it begins
    next_line: int
    cells: list[str]

    @property
    def filled(self) -> int:
        return sum(map(bool, self.cells))


def find_table(sample: Sequence[str], url_column: str | None = None, *, delimiter: str | None = None) -> Table | None:
    """Find the layout of a table.

    Args:
        sample: its first lines, with their ends.
        url_column: the column of the URLs, by its name or its number from 1; lines are a table then.
        delimiter: the cell separator, if the lines are known to be a table.

    Returns:
        None for what isn't a table.

    Raises:
        ConfigurationError: which column holds the URLs isn't clear, or there is no such column.
    """
    told = SEPARATOR_LINE.fullmatch(INVISIBLE.sub("", sample[0])) if sample else None
    forced = told is not None or url_column is not None or delimiter is not None
    readings = [
        _Reading(sample, candidate, skipped=int(told is not None), forced=forced)
        for candidate in (told.group(1) if told else delimiter or DELIMITERS)
    ]
    tables = [reading for reading in readings if forced or reading.is_table]
    return max(tables, key=lambda reading: reading.rank).table(url_column) if tables else None


def commas_in_urls(sample: Sequence[str]) -> bool:
    """Whether what was taken for a list may be a table all the same: each line has as many commas, or semicolons."""
    for delimiter in ",;":
        rows = _Reading(sample, delimiter, skipped=0, forced=False).rows
        if len(rows) > 1 and len({len(row.cells) for row in rows}) == 1 and len(rows[0].cells) > 1:
            return all(row.cells[-1] and not BEGINS.match(row.cells[-1]) for row in rows)
    return False


class _Reading:
    """A sample, read with one delimiter."""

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
                following = skipped + reader.line_num + 1
                row = _Row(line, following, [INVISIBLE.sub("", cell).strip() for cell in cells])
                comment = row.cells and row.cells[0].startswith("#") and not _names_url(row)
                if row.filled and not comment:
                    rows.append(row)
                line = following
        except csv.Error:
            pass  # a quote that doesn't end; reading the rows tells of it
        return rows

    def _widest(self) -> list[str]:
        return max((row.cells for row in self.data), key=len, default=[])

    def _find_header(self, least_cells: int) -> int | None:
        """The row with the names: one that names a URL column, else the fullest above the first URL."""
        above = [
            number
            for number, row in enumerate(self.rows[: self.first_url])
            if row.filled >= least_cells and not any("://" in cell for cell in row.cells)
        ]
        naming = [number for number in above if _names_url(self.rows[number])]
        if naming or self.first_url is None:
            return naming[0] if naming else None
        return max(above, key=lambda number: self.rows[number].filled, default=None)

    @property
    def is_table(self) -> bool:
        if self.header is not None:
            return not self.data or any(len(row.cells) > 1 for row in self.data)
        rows = [row for row in self.data if any(map(_is_url, row.cells))]
        same = [row for row in rows if len(row.cells) == self.width]
        if self.width < 2 or len(same) < 0.8 * len(self.data):
            return False
        uncommented = [row for row in rows if not any(" #" in cell for cell in row.cells)]
        others = [cell for row in uncommented for cell in row.cells if cell and not _is_url(cell)]
        if not others:
            return False  # several URLs a line
        beside = self.delimiter == "\t" or self.quoted or any(not _is_url(row.cells[0]) for row in rows)
        return beside or any(" " in cell for cell in others)

    @property
    def rank(self) -> tuple[bool, bool, float, int]:
        """How good a reading it is, compared with those of other delimiters."""
        names_url = self.header is not None and _names_url(self.rows[self.header])
        fitting = sum(len(row.cells) == self.width for row in self.data) / max(1, len(self.data))
        return self.width > 1 and names_url, self.width > 1 and self.header is not None, round(fitting, 1), self.width

    def table(self, url_column: str | None) -> Table:
        given = self.rows[self.header].cells if self.header is not None else []
        names: list[str] = []
        unnamed = set()
        for number in range(self.width):
            name = base = given[number] if number < len(given) and given[number] else f"column_{number + 1}"
            if number >= len(given) or not given[number]:
                unnamed.add(name)
            again = 2
            while name in names:
                name, again = f"{base}_{again}", again + 1
            names.append(name)
        return Table(
            delimiter=self.delimiter,
            names=tuple(names),
            unnamed=frozenset(unnamed),
            url=find_url_column({name: self._filled_cells(number) for number, name in enumerate(names)}, url_column),
            first_line=self.rows[self.header].next_line if self.header is not None else self._first_line(),
            spaced=self.spaced,
            has_comments=bool(self.data),  # of which those that begin with # are no part
        )

    def _first_line(self) -> int:
        return self.rows[0].line if self.rows else 1

    def _filled_cells(self, column: int) -> list[str]:
        return [row.cells[column] for row in self.data if column < len(row.cells) and row.cells[column]]


def find_url_column(samples: Mapping[str, Sequence[str]], wanted: str | None) -> int:
    """Return the index of the URL column, given some non-empty cells of each column.

    Raises:
        ConfigurationError: the choice is ambiguous, or the wanted column does not exist.
    """
    names = list(samples)
    if wanted is not None:
        for number, name in enumerate(names):
            if name.casefold() == wanted.strip().casefold() or (wanted == str(number + 1) and wanted not in names):
                return number
        raise ConfigurationError(f"there is no column {wanted}", hint=f"there are {_listed(names)}")
    for looks_right in (_is_url, _is_host_first):
        holding = [number for number, name in enumerate(names) if _mostly(samples[name], looks_right)]
        if holding:
            break
    else:
        holding = [number for number, name in enumerate(names) if is_url_name(name)]
    ranked = sorted((_surety(names[number]), number) for number in holding)
    if not ranked:
        raise ConfigurationError("no column holds URLs", hint=f"--url-column names it; there are {_listed(names)}")
    if len(ranked) > 1 and ranked[0][0] == ranked[1][0]:
        several = _listed([names[number] for number in holding])
        raise ConfigurationError(f"several columns hold URLs: {several}", hint="--url-column names the one to fetch")
    return ranked[0][1]


def _mostly(cells: Sequence[str], looks_right: Callable[[str], bool]) -> bool:
    return 2 * sum(map(looks_right, cells)) > len(cells)


def is_url_name(name: str) -> bool:
    """Whether a column of this name is one of URLs."""
    return _bare_name(name) in URL_NAMES


def _bare_name(name: str) -> str:
    """``_url`` is what results call it."""
    return INVISIBLE.sub("", name).strip("_ \"'").lower()


def _is_spaced(lines: Sequence[str], delimiter: str) -> bool:
    """Whether the spaces behind the delimiters belong to them: before quotes, or everywhere in the first row."""
    first = next((line for line in lines if delimiter in line), "")
    return any(f'{delimiter} "' in line for line in lines) or first.count(delimiter) == first.count(f"{delimiter} ") > 0


def _is_url(cell: str) -> bool:
    return BEGINS.match(cell.lstrip("\"'<(")) is not None and len(cell.split()) == 1


def _is_host_first(cell: str) -> bool:
    return HOST_FIRST.fullmatch(cell) is not None and not is_file_name(cell)


def is_file_name(text: str) -> bool:
    """Whether what stands where a host would is the name of a file."""
    return FILE_NAME.fullmatch(text) is not None


def _names_url(row: _Row) -> bool:
    return any(map(is_url_name, row.cells))


def _surety(name: str) -> int:
    """How surely a column of this name is the one that is meant; less is surer."""
    name = _bare_name(name)
    if name in URL_NAMES:
        return URL_NAMES.index(name)
    return len(URL_NAMES) + ("url" not in name)


def _listed(names: Sequence[str]) -> str:
    return ", ".join(names[:20]) + (" …" if len(names) > 20 else "")
