"""The SQLite output backend. Columns are untyped, so values keep their own types."""

from __future__ import annotations

import contextlib
import json
import sqlite3
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final

import orjson

from swarm.apps.crawler.outputs.identifiers import hash_suffix, quote_identifier
from swarm.apps.crawler.outputs.sql import Database, Rows, T
from swarm.apps.crawler.outputs.target import Target
from swarm.errors import SwarmError
from swarm.model import TaskId
from swarm.system.files.sqlite_file import connect_durably

#: Another process may be reading a large table.
BUSY_TIMEOUT_S: Final = 60.0
_INT64_LIMIT: Final = 2**63


class Sqlite(Database):
    """An output table in a SQLite file."""

    _placeholder = "?"

    def __init__(self, target: Target) -> None:
        self._name = target.name
        self._table = quote_identifier(target.table)
        self._index = quote_identifier(f"{target.table}__url")
        self._task_index = quote_identifier(f"{target.table}__task")
        # The connection is used by several threads, but never concurrently.
        self._connection = connect_durably(
            target.location, timeout=BUSY_TIMEOUT_S, isolation_level=None, check_same_thread=False
        )

    def columns(self) -> list[str]:
        with self._translate_errors():
            self._connection.execute(f"CREATE TABLE IF NOT EXISTS {self._table} (_url TEXT, _task TEXT, _cid TEXT)")
            self._connection.execute(f"CREATE INDEX IF NOT EXISTS {self._index} ON {self._table} (_url)")
            return [row[1] for row in self._connection.execute(f"PRAGMA table_info({self._table})")]

    def column_for(self, name: str, taken: Sequence[str]) -> str:
        """Add a suffix if the name differs from an existing column only in case, which SQLite ignores."""
        return name + hash_suffix(name) if name.lower() in {column.lower() for column in taken} else name

    def add_columns(self, columns: Sequence[str]) -> None:
        with self._translate_errors():
            for column in columns:
                self._connection.execute(f"ALTER TABLE {self._table} ADD COLUMN {quote_identifier(column)}")

    def _select(self, query: str, parameter: str, collect: Callable[[Iterable[Any]], T]) -> T:
        with self._translate_errors():
            return collect(value for (value,) in self._connection.execute(query, (parameter,)))

    def _replace(
        self, run: str, tasks: list[TaskId], urls: list[str | None], columns: Sequence[str], rows: Rows
    ) -> None:
        delete = f"""
            DELETE FROM {self._table} WHERE _url IN (SELECT value FROM json_each(?))
            AND (_run IS NOT ? OR _task IN (SELECT value FROM json_each(?)))
        """  # noqa: S608 -- quoted
        delete_tasks = f"""
            DELETE FROM {self._table} INDEXED BY {self._task_index}
            WHERE _url IS NULL AND _task IN (SELECT value FROM json_each(?))
        """  # noqa: S608 -- quoted
        names, placeholders = ", ".join(map(quote_identifier, columns)), ", ".join("?" * len(columns))
        insert = f"INSERT INTO {self._table} ({names}) VALUES ({placeholders})"  # noqa: S608 -- quoted
        with self._translate_errors(), self._connection:
            self._connection.execute("BEGIN IMMEDIATE")
            self._connection.execute(delete, (json.dumps(urls), run, json.dumps(tasks)))
            if None in urls:
                self._connection.execute(self._index_tasks())
                self._connection.execute(delete_tasks, (json.dumps(tasks),))
            self._connection.executemany(insert, ([_value(value) for value in row] for row in rows))

    def close(self) -> None:
        self._connection.close()

    @contextlib.contextmanager
    def _translate_errors(self) -> Iterator[None]:
        try:
            yield
        except sqlite3.Error as exc:
            raise SwarmError(f"cannot write {self._name}: {exc}") from exc


def _value(value: Any) -> Any:
    if isinstance(value, (list, dict)):
        return orjson.dumps(value).decode()
    if type(value) is int and not -_INT64_LIMIT <= value < _INT64_LIMIT:
        return str(value)
    return value
