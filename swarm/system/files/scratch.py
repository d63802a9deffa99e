"""Temporary SQLite databases, for data that grows with a job.

A database stays in memory until it outgrows its cache. SQLite then moves it to an unnamed file in ``TMPDIR``, which
disappears even if the process is killed.
"""

from __future__ import annotations

import contextlib
import sqlite3
import weakref
from collections.abc import Iterable, Iterator, MutableSet
from typing import Any, Final, TypeVar

from swarm.errors import SwarmError

#: The memory for each database. The operating system caches the rest of the file.
CACHE_KIB: Final = 2 * 1024

Key = TypeVar("Key", str, bytes, int)


@contextlib.contextmanager
def translate_scratch_errors() -> Iterator[None]:
    """Explain an error of a temporary database, such as a full disk."""
    try:
        yield
    except sqlite3.OperationalError as exc:
        raise SwarmError(f"cannot write a temporary file: {exc}", hint="set TMPDIR to another directory") from exc


class ScratchDatabase:
    """A temporary database that is deleted with this object. Any thread may use it, one at a time."""

    def __init__(self, *tables: str) -> None:
        self.connection = sqlite3.connect("", isolation_level=None, check_same_thread=False)
        self.close = weakref.finalize(self, self.connection.close)
        for setting in ("journal_mode = OFF", "synchronous = OFF", f"cache_size = -{CACHE_KIB}"):
            self.execute(f"PRAGMA {setting}")
        self.execute("BEGIN")
        for table in tables:
            self.execute(f"CREATE TABLE {table}")

    def execute(self, sql: str, *values: object) -> Any:
        """Run a statement, and return its first row or None."""
        with translate_scratch_errors():
            return self.connection.execute(sql, values).fetchone()

    def select(self, sql: str, *values: object) -> Iterator[Any]:
        """Yield the first column of each row of a query."""
        return (row[0] for row in self.select_rows(sql, *values))

    def select_rows(self, sql: str, *values: object) -> Iterator[Any]:
        """Yield the rows of a query."""
        with translate_scratch_errors():
            for row in self.connection.execute(sql, values):  # noqa: UP028 -- that would close the cursor too late
                yield row


class DiskSet(MutableSet[Key]):
    """A set in a temporary database. It iterates in sorted order."""

    def __init__(self, keys: Iterable[Key] = ()) -> None:
        self._database = ScratchDatabase("member (key PRIMARY KEY) WITHOUT ROWID")
        #: Writes share one cursor, because a connection keeps references to up to 200 cursors that have been dropped.
        self._writer = self._database.connection.cursor()
        self._size = 0
        for key in keys:
            self.add(key)

    def __contains__(self, key: object) -> bool:
        return self._size > 0 and self._database.execute("SELECT 1 FROM member WHERE key = ?", key) is not None

    def __iter__(self) -> Iterator[Key]:
        return self._database.select("SELECT key FROM member ORDER BY key")

    def __len__(self) -> int:
        return self._size

    def add(self, value: Key) -> None:
        self.insert(value)

    def discard(self, value: Key) -> None:
        self._size -= self._count_changes("DELETE FROM member WHERE key = ?", value)

    def insert(self, key: Key) -> bool:
        """Add a key, and return whether it is new."""
        added = self._count_changes("INSERT OR IGNORE INTO member VALUES (?)", key)
        self._size += added
        return added > 0

    def _count_changes(self, sql: str, key: Key) -> int:
        with translate_scratch_errors():
            return self._writer.execute(sql, (key,)).rowcount
