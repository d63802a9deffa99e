"""Rows as a Parquet file, with one type for a column however its values change over a million rows.

Numbers stay numbers where all values are; a column of mixed values is text, and lists and objects are JSON. DuckDB
writes the file; it is told each type, for what it would guess makes dates of texts.
"""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Iterable, Mapping
from typing import IO, Any, Final

import orjson

from swarm.outputs.identifiers import quote_identifier
from swarm.outputs.spool import spool_directory

__all__ = ["write_parquet"]

#: Beyond it a float can't tell an integer from the next one.
_EXACT: Final = 2**53
_LONG: Final = 2**63
#: DuckDB works within it where it can, beside what it reads ahead.
_MEMORY: Final = "256MB"
#: What DuckDB takes for one row unless told otherwise, bytes.
_ROW_BYTES: Final = 16 * 1024 * 1024
#: A group of rows is in memory until it is written: DuckDB's usual number, fewer of long ones, its least.
_GROUP_ROWS: Final = 122_880
_GROUP_BYTES: Final = 64 * 1024 * 1024
_LEAST_ROWS: Final = 2_048
_TYPES: Final = {bool: "BOOLEAN", int: "BIGINT", float: "DOUBLE", str: "VARCHAR"}


def write_parquet(rows: Iterable[Mapping[str, Any]], file: IO[bytes]) -> int:
    """Write rows with a column for each name that occurs.

    Returns:
        How many rows were written.
    """
    import duckdb

    columns = _Columns()
    written = longest = size_bytes = 0
    with tempfile.TemporaryDirectory(dir=spool_directory(os.environ)) as directory:
        lines, made = os.path.join(directory, "rows.jsonl"), os.path.join(directory, "rows.parquet")
        with open(lines, "wb") as kept:
            for row in rows:
                line = orjson.dumps(columns.renamed(row), option=orjson.OPT_APPEND_NEWLINE)
                longest = max(longest, len(line))
                kept.write(line)
                written += 1
                size_bytes += len(line)
        group = min(_GROUP_ROWS, max(_LEAST_ROWS, _GROUP_BYTES * written // max(1, size_bytes)))

        def convert(**limits: str) -> None:
            with duckdb.connect(config={**limits, "temp_directory": directory}) as connection:
                found = connection.read_json(
                    lines,
                    format="newline_delimited",
                    columns=columns.types() or {"c0": "VARCHAR"},
                    maximum_object_size=max(_ROW_BYTES, longest),
                )
                found = found.project(columns.named() or "c0 AS _url")
                found.write_parquet(made, compression="zstd", row_group_size=group)

        try:
            convert(memory_limit=_MEMORY)
        except duckdb.OutOfMemoryException:  # rows of many kilobytes take more; then it may have what is there
            convert()
        with open(made, "rb") as whole:
            shutil.copyfileobj(whole, file)
    return written


class _Columns:
    """The columns that were met, with the types of their values.

    On the way they have names of ours: DuckDB takes ``Title`` and ``title`` for the same one.
    """

    def __init__(self) -> None:
        self._names: dict[str, str] = {}
        self._met: dict[str, set[type]] = {}

    def renamed(self, row: Mapping[str, Any]) -> dict[str, Any]:
        """A row by our names."""
        renamed = {}
        for name, value in row.items():
            column = self._names.get(name)
            if column is None:
                column = self._names[name] = f"c{len(self._names)}"
                self._met[column] = set()
            if value is not None:
                met = self._met[column]
                met.add(type(value))
                if type(value) is int and not -_EXACT <= value <= _EXACT:
                    met.add(object if not -_LONG <= value < _LONG else _Long)
            renamed[column] = value
        return renamed

    def types(self) -> dict[str, str]:
        """DuckDB's type of each."""
        return {column: _type_of(met) for column, met in self._met.items()}

    def named(self) -> str:
        """SQL that gives them their own names."""
        return ", ".join(f"{column} AS {quote_identifier(name)}" for name, column in self._names.items())


class _Long:
    """An integer that no float can hold."""


def _type_of(met: set[type]) -> str:
    if met == {int, _Long}:
        return "BIGINT"
    if met == {int, float}:
        return "DOUBLE"
    (one, *others) = met or {str}
    return "VARCHAR" if others else _TYPES.get(one, "VARCHAR")
