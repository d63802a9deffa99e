"""URL lists in JSON: an array, JSON Lines, or concatenated values as ``jq`` prints them.

A record is a URL, or an object or array that is treated as a table row. Records are decoded one at a time, so memory
use does not depend on the length of the list.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from typing import Any, Final, TextIO

from swarm.apps.crawler.inputs.lists import SAMPLE_LINES, InvalidLine, ListedUrl, SkippedRow, UrlList, urls_in_row
from swarm.apps.crawler.inputs.tables import Table, find_url_column
from swarm.errors import ConfigurationError

CHUNK_CHARS: Final = 1_000_000
#: Large enough for a result row that contains a whole page.
MAX_RECORD_CHARS: Final = 32_000_000
#: More distinct keys than this are data, such as IDs, rather than column names.
MAX_KEYS: Final = 1_000

#: Concatenated files can have a byte order mark between records.
_TOKEN: Final = re.compile(r"[^\s\ufeff]")
_RECORDS_HINT: Final = 'pass one record per URL, such as from jq .items FILE or pandas\' to_json(orient="records")'


def read_json(file: TextIO, *, url_column: str | None = None) -> UrlList:
    """Read a seekable JSON file twice: first for its keys, which may differ between records, then for its URLs.

    Raises:
        ConfigurationError: The JSON is invalid or exceeds a limit, or it is unclear which key holds the URLs.
    """
    table = _find_table(file, url_column)
    return UrlList(table=table, entries=_read_entries(file, table))


def _find_table(file: TextIO, url_column: str | None) -> Table | None:
    samples: dict[str, list[str]] = {}
    row: dict[str, Any] = {}
    count = 0
    for _, record in _Records(file):
        row = _as_row(record)
        count += 1
        for key, value in row.items():
            if len(samples.setdefault(key, [])) < SAMPLE_LINES:
                samples[key] += [text[:2_000].strip() for text in _as_texts(value)[:1] if text]
        if len(samples) > MAX_KEYS:
            raise ConfigurationError(f"the JSON has more than {MAX_KEYS:,} different keys", hint=_RECORDS_HINT)
    if not samples:
        return None
    if count == 1 and url_column is None:
        _reject_envelope(row)
    return Table(names=tuple(samples), url=find_url_column(samples, url_column))


def _reject_envelope(row: dict[str, Any]) -> None:
    """Reject ``{"next": URL, "items": [{...}]}``, which would otherwise be read as a list of one URL."""
    for key, value in row.items():
        is_nested = isinstance(value, dict) or (isinstance(value, list) and any(map(_as_row, value)))
        if is_nested and "_url" not in row and "://" in _as_text(value):
            hint = f"{_RECORDS_HINT}\nif the object is itself the record, name its key with --url-column"
            raise ConfigurationError(f"the JSON is a single object with URLs nested under {key[:80]!r}", hint=hint)


def _read_entries(file: TextIO, table: Table | None) -> Iterator[ListedUrl | InvalidLine | SkippedRow]:
    for line, record in _Records(file):
        row = _as_row(record)
        urls = row.pop(table.names[table.url], None) if table and row else record
        columns = {key: _as_text(value) for key, value in row.items()}
        for url in _as_texts(urls):
            yield from urls_in_row(url, line, columns)


def _as_row(record: object) -> dict[str, Any]:
    if isinstance(record, list):
        return {f"column_{number}": value for number, value in enumerate(record, 1)}
    return {_as_text(key): value for key, value in record.items()} if isinstance(record, dict) else {}


def _as_texts(value: object) -> list[str]:
    """Convert a value that may be a list of URLs, as Scrapy's item loaders write even for one."""
    if value in ([], {}):
        return [""]
    return [_as_text(item) for item in value] if isinstance(value, list) else [_as_text(value)]


def _as_text(value: object) -> str:
    if value is None:
        return ""
    text = value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
    # JSON can escape half of a surrogate pair, which UTF-8 cannot encode.
    return text if text.isascii() else text.encode("utf-16", "surrogatepass").decode("utf-16", "replace")


class _Records:
    """The top-level values of a file with their line numbers. A top-level array contributes its items."""

    def __init__(self, file: TextIO) -> None:
        file.seek(0)
        self._file = file
        self._decoder = json.JSONDecoder()
        self._buffer = ""
        self._position = 0
        self._line = 1

    def __iter__(self) -> Iterator[tuple[int, object]]:
        while self._peek():
            if not self._accept("["):
                yield self._decode()
                continue
            while not self._accept("]"):
                yield self._decode()
                if not self._accept(",") and self._peek() != "]":
                    raise self._error("Expecting ',' or ']'")

    def _peek(self) -> str:
        """Skip whitespace and return the next character, or "" at the end of the file."""
        while not (token := _TOKEN.search(self._buffer, self._position)):
            self._advance(len(self._buffer))
            if not self._read_more():
                return ""
        self._advance(token.start())
        return token[0]

    def _accept(self, character: str) -> bool:
        is_match = self._peek() == character
        self._position += is_match
        return is_match

    def _decode(self) -> tuple[int, object]:
        line = self._line
        while True:
            try:
                value, end = self._decoder.raw_decode(self._buffer, self._position)
            except json.JSONDecodeError as exc:
                # No token spans lines, so more input cannot fix an error before the last line.
                if "\n" in self._buffer[exc.pos :] or not self._read_more():
                    self._advance(exc.pos)
                    raise self._error(exc.msg.removesuffix(" at").removesuffix(" starting")) from exc
            except (RecursionError, ValueError) as exc:
                raise self._error("a value is nested too deeply, or a number is too long") from exc
            else:
                self._advance(end)
                return line, value

    def _read_more(self) -> bool:
        pending = self._buffer[self._position :]
        if len(pending) >= MAX_RECORD_CHARS:
            message = f"the record on line {self._line} is invalid or longer than {MAX_RECORD_CHARS:,} characters"
            raise ConfigurationError(message, hint=_RECORDS_HINT)
        if more := self._file.read(min(max(CHUNK_CHARS, len(pending)), MAX_RECORD_CHARS - len(pending))):
            self._buffer, self._position = pending + more, 0
        return bool(more)

    def _advance(self, position: int) -> None:
        self._line += self._buffer.count("\n", self._position, position)
        self._position = position

    def _error(self, reason: str) -> ConfigurationError:
        return ConfigurationError(f"invalid JSON on line {self._line}: {reason}")
