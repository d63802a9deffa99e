"""Engines for the ledger's writer and readers.

The settings of each database are in ``sqlite.py`` and ``postgres.py``. SQLAlchemy is imported only when it is needed.
"""

from __future__ import annotations

import contextlib
import os
import sqlite3
from typing import TYPE_CHECKING, Any

from rendezvous.ledger.db.errors import name_of
from rendezvous.ledger.db.sqlite import (
    BUSY_TIMEOUT_MS,
    CACHED_STATEMENTS,
    SqliteEngine,
    configure_connection,
    parse_plain_location,
)
from swarm.errors import ConfigurationError
from swarm.system.files.sqlite_file import connect_durably

if TYPE_CHECKING:
    import sqlalchemy as sa
    from sqlalchemy.engine import Engine

    LedgerEngine = Engine | SqliteEngine


def _parse_location(location: str) -> sa.URL:
    """Parse a SQLAlchemy URL or the path of a SQLite file."""
    import sqlalchemy as sa

    from rendezvous.ledger.db.hosts import parse_url
    from rendezvous.ledger.db.postgres import is_postgres

    try:
        url = parse_url(location) if "://" in location else sa.URL.create("sqlite", database=location)
    except (sa.exc.ArgumentError, ValueError):  # both the URL and the parser's message may contain a password
        raise ConfigurationError(
            "the ledger's location isn't a valid URL",
            hint="use postgresql://USER@HOST:PORT/NAME, with commas between several hosts, or a SQLite file path\n"
            "put the password in PGPASSFILE, or percent-encode its special characters",
        ) from None
    if url.get_backend_name() != "sqlite" and not is_postgres(url):
        name = name_of(url)
        raise ConfigurationError(
            f"the ledger {name} uses an unsupported database", hint="use postgresql://HOST/NAME or a SQLite file path"
        )
    return url


def find_sqlite_file(location: str) -> str | None:
    """Return the path of a SQLite ledger, or None for PostgreSQL."""
    if plain := parse_plain_location(location):
        return plain.database
    url = _parse_location(location)
    return url.database or "" if url.get_backend_name() == "sqlite" else None


def is_shared(location: str) -> bool:
    """Return True if several roots can use the ledger at this location at once.

    Raises:
        ConfigurationError: the location is invalid.
    """
    return find_sqlite_file(location) is None


def describe_other_ledger(location: str, *, own: str) -> str | None:
    """Return a ledger's display name, or None if it is the same file as the SQLite ledger ``own``."""
    if (file := find_sqlite_file(location)) is None:
        return name_of(_parse_location(location))
    file, own_file = os.path.realpath(file), os.path.realpath(find_sqlite_file(own) or "")
    return None if file == own_file else name_of(_parse_location(location).set(database=file))


def open_plain_engine(location: str, *, reading: bool = False, busy_timeout_ms: int = BUSY_TIMEOUT_MS) -> LedgerEngine:
    """Create an engine for the ledger's plain SQL and for ``migrate``, without SQLAlchemy if possible."""
    if url := parse_plain_location(location):
        return SqliteEngine(url, reading=reading, busy_timeout_ms=busy_timeout_ms)
    return _open_sqlalchemy(location, reading=reading, busy_timeout_ms=busy_timeout_ms)


def open_engine(location: str, *, busy_timeout_ms: int = BUSY_TIMEOUT_MS) -> Engine:
    """Create a SQLAlchemy engine for the writer and for migrations.

    Args:
        location: a SQLAlchemy URL, or the path of a SQLite file.
        busy_timeout_ms: how long a statement waits for another process's lock on a SQLite file.
    """
    return _open_sqlalchemy(location, reading=False, busy_timeout_ms=busy_timeout_ms)


def open_reading_engine(location: str) -> Engine:
    """Create a SQLAlchemy engine whose connections are read-only and never wait for the writer."""
    return _open_sqlalchemy(location, reading=True, busy_timeout_ms=BUSY_TIMEOUT_MS)


def checkpoint(location: str) -> None:
    """Return a SQLite ledger's free space to the file system. If it is busy, a later automatic checkpoint does so."""
    if file := find_sqlite_file(location):
        with (
            contextlib.suppress(sqlite3.DatabaseError),
            contextlib.closing(connect_durably(file, timeout=0)) as connection,
        ):
            connection.execute("PRAGMA wal_checkpoint(TRUNCATE)")


def _open_sqlalchemy(location: str, *, reading: bool, busy_timeout_ms: int) -> Engine:
    import sqlalchemy as sa

    from rendezvous.ledger.db.postgres import is_postgres, open_postgres

    url = _parse_location(location)
    if is_postgres(url):
        return open_postgres(url, reading=reading)
    engine = sa.create_engine(url, connect_args={"check_same_thread": False, "cached_statements": CACHED_STATEMENTS})

    @sa.event.listens_for(engine, "connect")
    def configure(connection: Any, _record: Any) -> None:
        configure_connection(connection, reading=reading, busy_timeout_ms=busy_timeout_ms)

    @sa.event.listens_for(engine, "begin")
    def start(connection: sa.Connection) -> None:
        connection.exec_driver_sql("BEGIN" if reading else "BEGIN IMMEDIATE")

    return engine
