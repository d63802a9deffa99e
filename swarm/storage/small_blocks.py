"""The ``small.sqlite`` file of earlier releases. Block directories now only read it, to upgrade or back it up."""

from __future__ import annotations

import json
import sqlite3
import threading
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

import structlog

from swarm.errors import ConfigurationError, StoreFull
from swarm.model import Cid
from swarm.storage import sqlite_file

log = structlog.get_logger()

SCHEMA_VERSION: Final = 1
#: A typical 30 kB web page fills two database pages. SQLite's default of 4 KiB costs 25% more.
PAGE_BYTES: Final = 16 * 1024
#: Long enough for another process to finish garbage collection.
BUSY_TIMEOUT_S: Final = 30.0
#: Rows per query in a full scan.
SCAN_ROWS: Final = 1_000

REPAIR_HINT: Final = (
    "restore the file from a backup, or stop the process and move the file away; a root then recovers the "
    "blocks that workers still have"
)

_SCHEMA: Final = """
CREATE TABLE IF NOT EXISTS blocks (
    n INTEGER PRIMARY KEY,
    cid TEXT NOT NULL UNIQUE,
    put_at REAL NOT NULL,
    size_bytes INTEGER NOT NULL,
    data BLOB NOT NULL
)
"""
#: Refreshed timestamps have their own table, because updating a block's row would rewrite its data. Older versions
#: ignore this table and just see the blocks as older.
_STAMPS: Final = (
    "CREATE TABLE IF NOT EXISTS stamps (n INTEGER PRIMARY KEY, put_at REAL NOT NULL)",
    "CREATE TRIGGER IF NOT EXISTS unstamp AFTER DELETE ON blocks BEGIN DELETE FROM stamps WHERE n = old.n; END",
)
_PUT: Final = "INSERT INTO blocks (cid, put_at, size_bytes, data) VALUES (?, ?, ?, ?) ON CONFLICT (cid) DO NOTHING"
_GET: Final = "SELECT cid, data FROM blocks WHERE cid IN (SELECT value FROM json_each(?))"
_SIZES: Final = "SELECT cid, size_bytes FROM blocks WHERE cid IN (SELECT value FROM json_each(?))"
_STAMP: Final = """
INSERT OR REPLACE INTO stamps (n, put_at)
SELECT n, ? FROM blocks WHERE cid IN (SELECT value FROM json_each(?))
"""
_DELETE: Final = """
DELETE FROM blocks WHERE cid = ?1 AND max(put_at, coalesce((SELECT put_at FROM stamps WHERE n = blocks.n), 0)) <= ?2
RETURNING size_bytes
"""
_NEXT: Final = "SELECT n, cid FROM blocks WHERE n > ? ORDER BY n LIMIT ?"
_TOTAL: Final = "SELECT coalesce(sum(size_bytes), 0) FROM blocks"


class SmallBlocks:
    """A SQLite database of blocks.

    Args:
        path: The database file, created if missing.
        sync: Make writes survive power loss, and not only a process crash.

    Raises:
        ConfigurationError: The file cannot be opened, is corrupt, or has a newer version.
    """

    def __init__(self, path: Path, *, sync: bool) -> None:
        self._path = path
        #: Blocks that are listed but unreadable.
        self.damaged: set[Cid] = set()
        try:
            self._writer = _connect(path, synchronous="FULL" if sync else "NORMAL")
            #: Timestamps need not survive power loss.
            self._stamp_writer = _connect(path, synchronous="NORMAL") if sync else self._writer
            self._reader = _connect(path, synchronous="NORMAL")
        except sqlite3.Error as exc:
            raise ConfigurationError(f"cannot use the block database {path}: {exc}", hint=REPAIR_HINT) from exc
        self._write_lock = threading.Lock()
        self._read_lock = threading.Lock()

    def put(self, blocks: Iterable[tuple[Cid, bytes]], *, at: float) -> None:
        """Store blocks atomically with the Unix timestamp ``at``. Existing blocks are unchanged.

        Raises:
            StoreFull: The disk is full.
        """
        rows = [(cid, at, len(data), data) for cid, data in blocks]
        with self._write(self._writer) as connection:
            connection.executemany(_PUT, rows)

    def get(self, cids: Iterable[Cid]) -> dict[Cid, bytes]:
        """Return the data of these blocks, omitting missing and unreadable ones."""
        return dict(self._read_rows(_GET, [cid for cid in cids if cid not in self.damaged]))

    def sizes(self, cids: Iterable[Cid]) -> dict[Cid, int]:
        """Return the sizes of these blocks in bytes, omitting missing and unreadable ones."""
        return dict(self._read_rows(_SIZES, [cid for cid in cids if cid not in self.damaged]))

    def stamp(self, cids: Iterable[Cid], *, at: float) -> None:
        """Refresh the blocks' timestamps to the Unix time ``at``.

        Raises:
            StoreFull: The disk is full.
        """
        with self._write(self._stamp_writer) as connection:
            connection.execute(_STAMP, (at, json.dumps([*cids])))

    def delete(self, cids: Iterable[Cid], *, put_before: float) -> list[int]:
        """Delete the blocks that are not newer than ``put_before``, and return their sizes."""
        with self._write(self._writer) as connection:
            return [row[0] for cid in cids for row in connection.execute(_DELETE, (cid, put_before)).fetchall()]

    def shrink(self) -> None:
        """Return the space of deleted blocks to the file system."""
        with self._write_lock, suppress(sqlite3.OperationalError):  # the next call will catch up
            # ``execute`` would stop after freeing one page.
            self._writer.executescript("PRAGMA incremental_vacuum; PRAGMA wal_checkpoint(TRUNCATE)")

    def cids(self) -> Iterator[Cid]:
        """Yield all CIDs, oldest first. Blocks added or deleted concurrently may be omitted."""
        return self._scan(_NEXT, after=0)

    def indexed_cids(self) -> Iterator[Cid]:
        """Yield all CIDs from the index, which may be intact when the table is not."""
        return self._scan("SELECT cid, cid FROM blocks WHERE cid > ? ORDER BY cid LIMIT ?", after="")

    def close(self) -> None:
        for connection in (self._reader, self._stamp_writer, self._writer):
            connection.close()

    def _scan(self, statement: str, *, after: object) -> Iterator[Cid]:
        try:
            while rows := self._read(statement, after, SCAN_ROWS):
                after = rows[-1][0]
                yield from (cid for _, cid in rows)
        except sqlite3.DatabaseError as exc:
            if not _is_corruption(exc):
                raise
            raise self._corruption_error(exc) from exc

    def total_bytes(self) -> int:
        """Return the total size of all blocks, or the file size if the database is corrupt."""
        try:
            return int(self._read(_TOTAL)[0][0])
        except sqlite3.DatabaseError as exc:
            if not _is_corruption(exc):
                raise
            return self._path.stat().st_size

    def _read_rows(self, statement: str, cids: list[Cid]) -> list[Any]:
        """Query rows by CID. If the file is corrupt, retry one by one to read the intact rows."""
        try:
            return self._read(statement, json.dumps(cids))
        except sqlite3.DatabaseError as exc:
            if not _is_corruption(exc):
                raise
            if len(cids) > 1:
                return [row for cid in cids for row in self._read_rows(statement, [cid])]
            self.damaged.add(cids[0])
            log.warning("block_damaged", cid=cids[0], file=str(self._path), reason=str(exc), todo=REPAIR_HINT)
            return []

    def _read(self, statement: str, *values: object) -> list[Any]:
        with self._read_lock:
            return self._reader.execute(statement, values).fetchall()

    @contextmanager
    def _write(self, connection: sqlite3.Connection) -> Iterator[sqlite3.Connection]:
        try:
            with self._write_lock, connection:
                yield connection
        except sqlite3.OperationalError as exc:  # full disk or file size limit
            raise StoreFull(str(self._path.parent)) from exc
        except sqlite3.DatabaseError as exc:
            raise self._corruption_error(exc) from exc

    def _corruption_error(self, exc: sqlite3.DatabaseError) -> ConfigurationError:
        return ConfigurationError(f"the block database {self._path} is damaged: {exc}", hint=REPAIR_HINT)


def _is_corruption(exc: sqlite3.DatabaseError) -> bool:
    """Distinguish corruption from lock and I/O errors, which raise subclasses."""
    return type(exc) is sqlite3.DatabaseError


def _connect(path: Path, *, synchronous: str) -> sqlite3.Connection:
    if read_only := sqlite_file.connect_if_read_only(path):
        return read_only
    # The first two only take effect on a new file, before WAL mode is enabled.
    pragmas = (f"page_size={PAGE_BYTES}", "auto_vacuum=INCREMENTAL", "journal_mode=WAL", f"synchronous={synchronous}")
    connection = sqlite_file.connect(
        path, schema=_SCHEMA, version=SCHEMA_VERSION, pragmas=pragmas, busy_timeout_s=BUSY_TIMEOUT_S
    )
    for statement in _STAMPS:
        connection.execute(statement)
    return connection
