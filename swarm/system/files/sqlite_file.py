"""Versioned SQLite files: the worker's journal and vouchers, the block index, and robots.txt outages."""

from __future__ import annotations

import os
import sqlite3
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any, Final, Literal

from swarm.errors import StoreFull
from swarm.system.files.disk_full import is_out_of_space
from swarm.system.process.portable import OPEN_EXACTLY

#: Without this pragma, a sync on macOS leaves the data in the drive's cache. Other systems ignore it.
FULL_SYNC: Final = "fullfsync=ON"
#: A statement and the parameter rows to execute it with.
Statement = tuple[str, Sequence[tuple[Any, ...]]]


def connect_durably(path: Path | str, **options: Any) -> sqlite3.Connection:
    """Call ``sqlite3.connect``, and apply ``FULL_SYNC``."""
    connection: sqlite3.Connection = sqlite3.connect(path, **options)
    connection.execute(f"PRAGMA {FULL_SYNC}")
    return connection


def connect(
    path: Path, *, schema: str, version: int, pragmas: Iterable[str] = (), busy_timeout_s: float = 5.0
) -> sqlite3.Connection:
    """Open or create a database. Any thread may use the connection, but only one at a time.

    Args:
        path: The database file.
        schema: The script to run if the file is new or has an older version.
        version: The schema version. A newer file is rejected rather than misread.
        pragmas: ``name=value`` settings, applied in order before the schema.
        busy_timeout_s: The time to wait for another process's lock.

    Raises:
        sqlite3.Error: The file cannot be opened, is corrupt, or has a newer version.
    """
    connection = connect_durably(path, check_same_thread=False, timeout=busy_timeout_s)
    try:
        for pragma in pragmas:
            connection.execute(f"PRAGMA {pragma}")
        (file_version,) = connection.execute("PRAGMA user_version").fetchone()
        if file_version > version:
            raise sqlite3.DatabaseError(f"schema version {file_version} is newer than the supported version {version}")
        if file_version < version:
            connection.executescript(f"BEGIN IMMEDIATE; {schema}; PRAGMA user_version={version}; COMMIT")
    except BaseException:
        connection.close()
        raise
    return connection


def connect_if_read_only(path: Path) -> sqlite3.Connection | None:
    """Open a WAL database in a read-only directory, such as a mounted backup. Return None for any other path."""
    if not path.exists() or os.access(path.parent, os.W_OK):
        return None
    mode = "mode=ro" if path.with_name(f"{path.name}-wal").exists() else "immutable=1"
    return sqlite3.connect(f"{path.absolute().as_uri()}?{mode}", uri=True, check_same_thread=False)


@contextmanager
def keep_readable(path: Path) -> Iterator[None]:
    """Let this process read a WAL database even if its disk is full.

    The first process to open a database creates its ``-shm`` file. If that does not fit, a connection locks other
    processes out and keeps the file's content in memory, where this process's other connections share it.
    """
    with ExitStack() as stack:
        for options in ("mode=rw", "mode=rw&vfs=unix-excl"):
            try:
                connection = stack.enter_context(
                    closing(connect_durably(f"{path.absolute().as_uri()}?{options}", uri=True))
                )
                connection.execute("PRAGMA user_version").fetchall()
                break
            except sqlite3.Error as exc:
                stack.close()
                if not is_out_of_space(exc):
                    break  # the caller's own connection reports it
        yield


def open_file(
    path: Path, *, schema: str, version: int, synchronous: Literal["NORMAL", "FULL"], autocheckpoint: bool = True
) -> sqlite3.Connection:
    """Open a WAL database with ``connect``, creating it with owner-only permissions.

    Args:
        path: The database file. Symbolic links are rejected.
        schema: See ``connect``.
        version: See ``connect``.
        synchronous: ``FULL`` if commits must survive power loss, ``NORMAL`` if surviving a process crash is
            enough.
        autocheckpoint: Let SQLite checkpoint the WAL automatically, which delays an occasional commit.
    """
    os.close(os.open(path, os.O_RDWR | os.O_CREAT | OPEN_EXACTLY, 0o600))
    pragmas = ["journal_mode=WAL", f"synchronous={synchronous}"]
    if not autocheckpoint:
        pragmas.append("wal_autocheckpoint=0")
    return connect(path, schema=schema, version=version, pragmas=pragmas)


def write(connection: sqlite3.Connection, path: Path, batch: Iterable[Statement]) -> None:
    """Write a batch in one blocking transaction.

    Raises:
        StoreFull: The disk is full or the file has become corrupt. Nothing was written.
    """
    try:
        with connection:
            for sql, rows in batch:
                connection.executemany(sql, rows)
    except sqlite3.OperationalError as exc:
        raise StoreFull(str(path)) from exc
    except sqlite3.DatabaseError as exc:
        raise StoreFull(str(path), why=str(exc)) from exc
