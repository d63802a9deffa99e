"""Parquet output, with column types inferred from all rows.

A column is numeric if all its values are. Mixed columns become text, and lists and objects become JSON. DuckDB writes
the file with explicit types, because its own inference would turn some strings into dates.
"""

from __future__ import annotations

import glob
import os
import re
import shutil
import tempfile
from collections.abc import Iterable, Mapping
from typing import IO, Any, Final

import orjson

from swarm.apps.crawler.outputs.identifiers import quote_identifier
from swarm.apps.crawler.outputs.spool import spool_directory
from swarm.errors import SwarmError
from swarm.system.files.outfile import translate_write_errors

#: Floats cannot represent every integer above this.
_MAX_EXACT_INT: Final = 2**53
_INT64_LIMIT: Final = 2**63
#: A soft limit that excludes DuckDB's read-ahead.
_MEMORY_LIMIT: Final = "256MB"
#: DuckDB's default size limit per row.
_ROW_BYTES: Final = 16 * 1024 * 1024
#: A row group is buffered in memory. Its size starts at DuckDB's default and shrinks for large rows, down to DuckDB's
#: minimum.
_MAX_GROUP_ROWS: Final = 122_880
_GROUP_BYTES: Final = 16 * 1024 * 1024
_MIN_GROUP_ROWS: Final = 2_048
_FULL_DISK_HINT: Final = "Parquet needs temporary space there; set XDG_STATE_HOME to use another directory"
_TYPES: Final = {bool: "BOOLEAN", int: "BIGINT", float: "DOUBLE", str: "VARCHAR"}


def write_parquet(rows: Iterable[Mapping[str, Any]], file: IO[bytes]) -> int:
    """Write rows as Parquet, with a column for every field, and return their number."""
    import duckdb

    columns = _Columns()
    written = longest = size_bytes = 0
    with tempfile.TemporaryDirectory(dir=spool_directory(os.environ)) as directory:
        jsonl_path, parquet_path = os.path.join(directory, "rows.jsonl"), os.path.join(directory, "rows.parquet")
        with translate_write_errors(directory, hint=_FULL_DISK_HINT), open(jsonl_path, "wb") as jsonl:
            for row in rows:
                line = orjson.dumps(columns.renamed(row), option=orjson.OPT_APPEND_NEWLINE)
                longest = max(longest, len(line))
                jsonl.write(line)
                written += 1
                size_bytes += len(line)
        group = min(_MAX_GROUP_ROWS, max(_MIN_GROUP_ROWS, _GROUP_BYTES * written // max(1, size_bytes)))

        def convert(**limits: str) -> None:
            # Each thread would buffer a row group of its own.
            with duckdb.connect(config={**limits, "threads": 1, "temp_directory": directory}) as connection:
                relation = connection.read_json(
                    jsonl_path,
                    format="newline_delimited",
                    columns=columns.types() or {"c0": "VARCHAR"},
                    maximum_object_size=max(_ROW_BYTES, longest),
                )
                relation = relation.project(columns.projection() or "c0 AS _url")
                relation.write_parquet(parquet_path, compression="zstd", row_group_size=group)

        try:
            try:
                convert(memory_limit=_MEMORY_LIMIT)
            except duckdb.OutOfMemoryException:  # very large rows need more memory, so retry without the limit
                convert()
        except duckdb.IOException as exc:
            code = re.search(r"errno\W+(\d+)", str(exc))
            reason = os.strerror(int(code[1])) if code else exc
            raise SwarmError(f"cannot write {directory}: {reason}", hint=_FULL_DISK_HINT) from exc
        with open(parquet_path, "rb") as parquet:
            shutil.copyfileobj(parquet, file)
    return written


def count_parquet(path: str) -> int:
    """Return the number of rows in a file, or 0 if it is not valid Parquet."""
    import duckdb

    try:
        with duckdb.connect() as connection:
            # DuckDB reads a path as a glob pattern.
            return len(connection.read_parquet(glob.escape(os.path.abspath(path)), hive_partitioning=False))
    except duckdb.Error:
        return 0


class _Columns:
    """The columns seen so far, and the types of their values.

    Columns get temporary names, because DuckDB does not distinguish ``Title`` from ``title``.
    """

    def __init__(self) -> None:
        self._names: dict[str, str] = {}
        self._value_types: dict[str, set[type]] = {}

    def renamed(self, row: Mapping[str, Any]) -> dict[str, Any]:
        """Record a row's types, and return it with the temporary column names."""
        renamed = {}
        for name, value in row.items():
            column = self._names.get(name)
            if column is None:
                column = self._names[name] = f"c{len(self._names)}"
                self._value_types[column] = set()
            if value is not None:
                value_types = self._value_types[column]
                value_types.add(type(value))
                if type(value) is int and not -_MAX_EXACT_INT <= value <= _MAX_EXACT_INT:
                    value_types.add(object if not -_INT64_LIMIT <= value < _INT64_LIMIT else _LargeInt)
            renamed[column] = value
        return renamed

    def types(self) -> dict[str, str]:
        """Return the DuckDB type of each column."""
        return {column: _type_of(value_types) for column, value_types in self._value_types.items()}

    def projection(self) -> str:
        """Return the SQL projection that restores the original names."""
        return ", ".join(f"{column} AS {quote_identifier(name)}" for name, column in self._names.items())


class _LargeInt:
    """A marker for integers that a float cannot represent exactly."""


def _type_of(value_types: set[type]) -> str:
    if value_types == {int, _LargeInt}:
        return "BIGINT"
    if value_types == {int, float}:
        return "DOUBLE"
    (first, *others) = value_types or {str}
    return "VARCHAR" if others else _TYPES.get(first, "VARCHAR")
