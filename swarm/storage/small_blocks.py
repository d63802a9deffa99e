"""Many small blocks in one SQLite file, inside a directory of blocks: a batch is one write and one sync.

As a file of its own a block of some kilobytes costs ten times as much. All methods are synchronous, and may be called
from many threads and processes. Whether bytes are those of their CID is the caller's business, and so are caps.
"""

from __future__ import annotations

import json
import os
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

__all__ = ["SmallBlocks"]

log = structlog.get_logger()

#: The schema; a newer file is refused rather than misread.
SCHEMA_VERSION: Final = 1
#: A page of 30 kB fills two of these; with SQLite's own 4 KiB it costs a quarter more.
PAGE_BYTES: Final = 16 * 1024
#: Another process may be collecting, seconds.
BUSY_TIMEOUT_S: Final = 30.0
#: Rows that are read at a time where all are.
ROWS_AT_ONCE: Final = 1_000

#: What to do about a damaged file.
MEND: Final = "bring the file back from a copy; or stop, and move it away: a root gets back what workers still have"

_SCHEMA: Final = """
CREATE TABLE IF NOT EXISTS blocks (
    n INTEGER PRIMARY KEY,
    cid TEXT NOT NULL UNIQUE,
    put_at REAL NOT NULL,
    size_bytes INTEGER NOT NULL,
    data BLOB NOT NULL
)
"""
#: When blocks were last asked for, where that is later than their put: a change of a row would write its data anew.
#: Earlier versions don't know it; for them a block only counts as older.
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
    """The blocks of one file.

    Args:
        path: made where there is none.
        sync: whether what was put survives a power cut; else it survives a kill.

    Raises:
        ConfigurationError: it can't be opened, is damaged, or of a newer version.
    """

    def __init__(self, path: Path, *, sync: bool) -> None:
        self._path = path
        #: Blocks that the file lists, and can't give any more; as files of their own they can be had again.
        self.damaged: set[Cid] = set()
        try:
            self._writer = _connect(path, synchronous="FULL" if sync else "NORMAL")
            #: What is noted here may be lost in a power cut: when a block was last asked for.
            self._marker = _connect(path, synchronous="NORMAL") if sync else self._writer
            self._reader = _connect(path, synchronous="NORMAL")
        except sqlite3.Error as fault:
            raise ConfigurationError(f"the blocks in {path} can't be used: {fault}", hint=MEND) from fault
        self._writing = threading.Lock()
        self._reading = threading.Lock()

    def put(self, blocks: Iterable[tuple[Cid, bytes]], *, at: float) -> None:
        """Keep blocks as put at that time, Unix seconds; all or none. One that is there stays as it is.

        Raises:
            StoreFull: the disk is full.
        """
        rows = [(cid, at, len(data), data) for cid, data in blocks]
        with self._write(self._writer) as connection:
            connection.executemany(_PUT, rows)

    def get(self, cids: Iterable[Cid]) -> dict[Cid, bytes]:
        """The bytes of those blocks that are there; one in a damaged part of the file isn't."""
        return dict(self._read_some(_GET, [cid for cid in cids if cid not in self.damaged]))

    def sizes(self, cids: Iterable[Cid]) -> dict[Cid, int]:
        """How long those blocks are that are there, bytes; one in a damaged part of the file isn't."""
        return dict(self._read_some(_SIZES, [cid for cid in cids if cid not in self.damaged]))

    def stamp(self, cids: Iterable[Cid], *, at: float) -> None:
        """Note that blocks were as good as put at that time, Unix seconds.

        Raises:
            StoreFull: the disk is full.
        """
        with self._write(self._marker) as connection:
            connection.execute(_STAMP, (at, json.dumps([*cids])))

    def delete(self, cids: Iterable[Cid], *, put_before: float) -> list[int]:
        """Remove blocks, but none that was put later than that; returns the lengths of those removed."""
        with self._write(self._writer) as connection:
            return [row[0] for cid in cids for row in connection.execute(_DELETE, (cid, put_before)).fetchall()]

    def shrink(self) -> None:
        """Give the disk back what deleted blocks took."""
        with self._writing, suppress(sqlite3.OperationalError):  # the next one does it
            # ``execute`` would stop after the first page that it gives back
            self._writer.executescript("PRAGMA incremental_vacuum; PRAGMA wal_checkpoint(TRUNCATE)")

    def cids(self) -> Iterator[Cid]:
        """The CIDs of all blocks, the oldest first. Those that come or go meanwhile may be left out."""
        after = 0
        try:
            while rows := self._read(_NEXT, after, ROWS_AT_ONCE):
                after = rows[-1][0]
                yield from (cid for _, cid in rows)
        except sqlite3.DatabaseError as fault:
            if not _is_damage(fault):
                raise
            raise self._damaged(fault) from fault

    def total_bytes(self) -> int:
        """The length of all blocks together; where the file is damaged, the file's."""
        try:
            return int(self._read(_TOTAL)[0][0])
        except sqlite3.DatabaseError as fault:
            if not _is_damage(fault):
                raise
            return self._path.stat().st_size

    def _read_some(self, statement: str, cids: list[Cid]) -> list[Any]:
        """The rows of some blocks. Where the file is damaged, one by one: what is whole can still be read."""
        try:
            return self._read(statement, json.dumps(cids))
        except sqlite3.DatabaseError as fault:
            if not _is_damage(fault):
                raise
            if len(cids) > 1:
                return [row for cid in cids for row in self._read_some(statement, [cid])]
            self.damaged.add(cids[0])
            log.warning("block_damaged", cid=cids[0], file=str(self._path), reason=str(fault), todo=MEND)
            return []

    def _read(self, statement: str, *values: object) -> list[Any]:
        with self._reading:
            return self._reader.execute(statement, values).fetchall()

    @contextmanager
    def _write(self, connection: sqlite3.Connection) -> Iterator[sqlite3.Connection]:
        try:
            with self._writing, connection:
                yield connection
        except sqlite3.OperationalError as fault:  # the disk is full, or lets no file grow
            raise StoreFull(str(self._path.parent)) from fault
        except sqlite3.DatabaseError as fault:
            raise self._damaged(fault) from fault

    def _damaged(self, fault: sqlite3.DatabaseError) -> ConfigurationError:
        return ConfigurationError(f"the blocks in {self._path} are damaged: {fault}", hint=MEND)


def _is_damage(fault: sqlite3.DatabaseError) -> bool:
    """Whether the file is damaged; else it is a lock, or a disk that doesn't answer."""
    return type(fault) is sqlite3.DatabaseError


def _connect(path: Path, *, synchronous: str) -> sqlite3.Connection:
    if path.exists() and not os.access(path.parent, os.W_OK) and not path.with_name(f"{path.name}-wal").exists():
        # A backup on a disk that can only be read: nobody changes it, and SQLite has to be told so.
        return sqlite3.connect(f"{path.absolute().as_uri()}?immutable=1", uri=True, check_same_thread=False)
    # The first two only take effect on a new file, before WAL mode is enabled.
    pragmas = (f"page_size={PAGE_BYTES}", "auto_vacuum=INCREMENTAL", "journal_mode=WAL", f"synchronous={synchronous}")
    connection = sqlite_file.connect(
        path, schema=_SCHEMA, version=SCHEMA_VERSION, pragmas=pragmas, busy_timeout_s=BUSY_TIMEOUT_S
    )
    for statement in _STAMPS:
        connection.execute(statement)
    return connection
