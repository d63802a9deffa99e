"""The registry of row formats.

To add a format, write a function that writes rows to a file, and list it in ``FORMATS``.
"""

from __future__ import annotations

import io
import sys
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import IO, Any, Final

import attrs
import orjson

from swarm.apps.crawler.outputs.csv_file import count_csv, write_csv, write_excel, write_tsv
from swarm.apps.crawler.outputs.markdown.documents import count_documents, is_document, write_documents
from swarm.apps.crawler.outputs.parquet import count_parquet, write_parquet
from swarm.system.files.outfile import open_outfile
from swarm.system.text.terminal import wrap

Row = Mapping[str, Any]


@attrs.frozen
class Format:
    """A file format for rows.

    Args:
        write: Writes rows to an open file and returns their number.
        encoding: The text encoding, or None for a binary format.
        count: Returns the number of rows in the file at a path.
        writes: Returns whether ``write`` includes a row.
    """

    write: Callable[[Iterable[Row], IO[Any]], int]
    encoding: str | None = "utf-8"
    count: Callable[[str], int] | None = None
    writes: Callable[[Row], bool] = lambda row: True


def write_rows(rows: Iterable[Row], output_format: str, output: str | None) -> int:
    """Write rows atomically to a file, or to stdout if ``output`` is None, and return their number."""
    writer = FORMATS[output_format]
    if output is not None:
        mode, encoding = ("wb", "") if writer.encoding is None else ("w", writer.encoding)
        with open_outfile(output, mode, encoding=encoding) as file:
            return writer.write(rows, _escape_on_terminal(file) if encoding else file)
    if writer.encoding is None:
        return writer.write(rows, sys.stdout.buffer)
    text = io.TextIOWrapper(sys.stdout.buffer, encoding=writer.encoding, newline="", line_buffering=sys.stdout.isatty())
    try:
        return writer.write(rows, _escape_on_terminal(text))
    finally:
        text.detach()  # stdout stays open


def _escape_on_terminal(file: Any) -> Any:
    return wrap(file) if file.isatty() else file


def _write_jsonl(rows: Iterable[Row], file: IO[str]) -> int:
    written = 0
    for row in rows:
        file.write(orjson.dumps(row).decode() + "\n")
        written += 1
    return written


def _write_json(rows: Iterable[Row], file: IO[str]) -> int:
    written = 0
    for row in rows:
        file.write(("[\n" if not written else ",\n") + orjson.dumps(row).decode())
        written += 1
    file.write("\n]\n" if written else "[]\n")
    return written


def _count_json(path: str) -> int:
    """Count the lines that start an object. Both JSON formats have one row per line."""
    with open(path, "rb") as file:
        return sum(line.lstrip().startswith(b"{") for line in file)


FORMATS: Final[Mapping[str, Format]] = {
    "jsonl": Format(_write_jsonl, count=_count_json),
    "csv": Format(write_csv, count=count_csv),
    "tsv": Format(write_tsv, count=count_csv),
    "json": Format(_write_json, count=_count_json),
    # Excel recognises UTF-16 in every locale, but UTF-8 only with a byte order mark.
    "excel": Format(write_excel, "utf-16-le", partial(count_csv, encoding="utf-16-le")),
    "parquet": Format(write_parquet, None, count_parquet),
    "markdown": Format(write_documents, count=count_documents, writes=is_document),
}
