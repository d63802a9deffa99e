"""Opening the database; who writes is in ``writer.py``, who reads in ``reading.py``.

Durable means: WAL with ``synchronous=FULL``, so that an answer given after COMMIT survives the power. What is
PostgreSQL's own is in ``postgres.py``.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import sqlalchemy as sa
from sqlalchemy import event
from sqlalchemy.engine import Engine, make_url
from sqlalchemy.exc import ArgumentError

from rendezvous.ledger.db.errors import name_of
from rendezvous.ledger.db.postgres import is_postgres, open_postgres
from swarm.errors import ConfigurationError

__all__ = ["is_shared", "open_engine", "open_reading_engine"]

#: How long a statement waits for another process that holds the database, milliseconds.
BUSY_TIMEOUT_MS: Final = 5_000
#: No ``mmap_size``: each connection would count the whole file as the root's memory, for 2 µs less a look-up.
#: Measured: a WAL of at most 20 MB; letting a thread do it passively grew it to 1.1 GB.
_WRITER_PRAGMAS: Final = (
    "journal_mode=WAL",
    "synchronous=FULL",
    "cache_size=-4096",  # measured: with 16 or 64 MB a crawl is no quicker
    "wal_autocheckpoint=4000",
)
_READER_PRAGMAS: Final = ("query_only=ON", "cache_size=-2048")


def _url_of(location: str) -> sa.URL:
    """A SQLAlchemy URL, or the path of a SQLite file."""
    try:
        url = make_url(location) if "://" in location else sa.URL.create("sqlite", database=location)
    except (ArgumentError, ValueError) as fault:
        raise ConfigurationError(f"{location!r} isn't the URL or path of a ledger: {fault}") from fault
    if url.get_backend_name() != "sqlite" and not is_postgres(url):
        where = name_of(url)
        raise ConfigurationError(
            f"the ledger {where} is of a kind that isn't known", hint="write postgresql://HOST/NAME, or a path"
        )
    return url


def is_shared(location: str) -> bool:
    """Whether several roots can use such a ledger at once.

    Raises:
        ConfigurationError: the location makes no sense.
    """
    return is_postgres(_url_of(location))


def open_engine(location: str, *, busy_timeout_ms: int = BUSY_TIMEOUT_MS) -> Engine:
    """An engine for the one writer, and for migrations.

    Args:
        location: a SQLAlchemy URL, or the path of a SQLite file.
        busy_timeout_ms: how long a statement waits for another process that holds the SQLite file.
    """
    url = _url_of(location)
    if is_postgres(url):
        return open_postgres(url, reading=False)
    return _open_sqlite(url, (*_WRITER_PRAGMAS, f"busy_timeout={busy_timeout_ms}"), begin="BEGIN IMMEDIATE")


def open_reading_engine(location: str) -> Engine:
    """An engine for readers: its connections can't write, and never wait for the writer."""
    url = _url_of(location)
    if is_postgres(url):
        return open_postgres(url, reading=True)
    return _open_sqlite(url, (*_READER_PRAGMAS, f"busy_timeout={BUSY_TIMEOUT_MS}"), begin="BEGIN")


def _open_sqlite(url: sa.URL, pragmas: Sequence[str], *, begin: str) -> Engine:
    engine = sa.create_engine(url, connect_args={"check_same_thread": False})

    @event.listens_for(engine, "connect")
    def configure(connection: Any, _record: Any) -> None:
        connection.isolation_level = None  # we say BEGIN ourselves
        for pragma in pragmas:
            connection.execute(f"PRAGMA {pragma}").fetchall()

    @event.listens_for(engine, "begin")
    def start(connection: sa.Connection) -> None:
        connection.exec_driver_sql(begin)

    return engine
