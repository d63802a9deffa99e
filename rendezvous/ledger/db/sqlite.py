"""Connections to a SQLite ledger through ``sqlite3`` alone.

Importing SQLAlchemy and defining the tables would take a third of the root's start-up. The ledger's statements are
plain SQL, so only upgrades, backups and PostgreSQL need it.

The ledger uses WAL with ``synchronous=FULL``, so a committed transaction survives a power failure. A private root
is the exception; see ``Writer.defers_sync``.
"""

from __future__ import annotations

import contextlib
import re
import sqlite3
from pathlib import Path
from types import SimpleNamespace
from typing import Final, NamedTuple

from swarm.system.files.sqlite_file import FULL_SYNC, connect_durably

#: The time a statement waits for another process's lock on the database.
BUSY_TIMEOUT_MS: Final = 5_000
#: The statements that create an empty ledger, generated from the table definitions by ``scripts/dev/sqlite_schema``.
SCHEMA_FILE: Final = Path(__file__).with_name("sqlite_schema.sql")
CACHED_STATEMENTS: Final = 256
#: ``mmap_size`` is unset: it saves 2 µs per lookup, but each connection would count the whole file as process memory.
#: Automatic checkpoints keep the WAL under 20 MB, whereas passive checkpoints from a thread let it reach 1.1 GB.
_WRITER_PRAGMAS: Final = (
    "journal_mode=WAL",
    "synchronous=FULL",
    "cache_size=-4096",  # a crawl is no faster with 16 or 64 MB
    "wal_autocheckpoint=4000",
)
#: Makes the file shrink when rows are deleted. It takes effect only in an empty file, or with a ``VACUUM``.
_AUTO_VACUUM: Final = "PRAGMA auto_vacuum=FULL"
_READER_PRAGMAS: Final = ("query_only=ON", "cache_size=-2048")
#: A path or URL with no query, escape sequence or other syntax that SQLAlchemy must interpret.
_PLAIN_LOCATION: Final = re.compile(r"(?:sqlite:///)?([^:?%]+)")


class SqliteUrl(NamedTuple):
    database: str

    def __str__(self) -> str:
        return f"sqlite:///{self.database}"


def parse_plain_location(location: str) -> SqliteUrl | None:
    """Return the URL of a SQLite file, or None if the location needs SQLAlchemy."""
    match = _PLAIN_LOCATION.fullmatch(location)
    return SqliteUrl(match[1]) if match else None


class SqliteEngine:
    """A thread-safe connection pool, with the part of SQLAlchemy's ``Engine`` interface that the ledger uses."""

    dialect: Final = SimpleNamespace(name="sqlite", loaded_dbapi=sqlite3)

    def __init__(self, url: SqliteUrl, *, reading: bool, busy_timeout_ms: int) -> None:
        self.url: Final = url
        self.busy_timeout_ms: Final = busy_timeout_ms
        self._reading: Final = reading
        self._idle: list[sqlite3.Connection] = []

    def raw_connection(self) -> PooledConnection:
        """Borrow a connection until it is closed."""
        with contextlib.suppress(IndexError):
            return PooledConnection(self._idle.pop(), self._idle)
        connection = sqlite3.connect(self.url.database, check_same_thread=False, cached_statements=CACHED_STATEMENTS)
        try:
            configure_connection(connection, reading=self._reading, busy_timeout_ms=self.busy_timeout_ms)
        except sqlite3.Error:
            connection.close()
            raise
        return PooledConnection(connection, self._idle)

    def dispose(self) -> None:
        """Close the idle connections. The engine can still be used."""
        idle, self._idle = self._idle, []
        with contextlib.suppress(IndexError):
            while True:
                idle.pop().close()


class PooledConnection:
    def __init__(self, connection: sqlite3.Connection, pool: list[sqlite3.Connection]) -> None:
        self.driver_connection: Final = connection
        self.cursor: Final = connection.cursor
        self.rollback: Final = connection.rollback
        self.invalidate: Final = connection.close
        self._pool: Final = pool

    def close(self) -> None:
        """Roll back any open transaction, and return the connection to its pool."""
        self.rollback()
        self._pool.append(self.driver_connection)


def configure_connection(connection: sqlite3.Connection, *, reading: bool, busy_timeout_ms: int) -> None:
    connection.isolation_level = None  # transactions are started explicitly
    if not reading and not connection.execute("PRAGMA page_count").fetchone()[0]:
        connection.execute(_AUTO_VACUUM)
    for pragma in (FULL_SYNC, *(_READER_PRAGMAS if reading else _WRITER_PRAGMAS), f"busy_timeout={busy_timeout_ms}"):
        connection.execute(f"PRAGMA {pragma}").fetchall()


def enable_auto_vacuum(path: str) -> None:
    """Rebuild a SQLite ledger from an earlier release, so that it can shrink. This blocks other writers."""
    with contextlib.closing(connect_durably(path)) as connection:
        if not connection.execute("PRAGMA auto_vacuum").fetchone()[0]:
            connection.executescript(f"{_AUTO_VACUUM}; VACUUM; PRAGMA wal_checkpoint(TRUNCATE)")
