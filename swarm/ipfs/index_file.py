"""A pack index in a SQLite file."""

from __future__ import annotations

import sqlite3
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

from swarm.errors import ConfigurationError, StoreFull
from swarm.ipfs.pack_index import Query
from swarm.system.files import sqlite_file
from swarm.system.files.disk_full import is_out_of_space

SCHEMA_VERSION: Final = 1
BUSY_TIMEOUT_S: Final = 30.0

#: Triggers maintain the totals, so that the size limit needs no scan and holds across processes.
_SCHEMA: Final = """
CREATE TABLE packs (id INTEGER PRIMARY KEY, size_bytes INTEGER NOT NULL);
CREATE TABLE pack_blocks (
    cid BLOB PRIMARY KEY,
    pack INTEGER NOT NULL REFERENCES packs,
    start INTEGER NOT NULL,
    length INTEGER NOT NULL,
    size_bytes INTEGER NOT NULL,
    used_at REAL NOT NULL
) WITHOUT ROWID;
CREATE INDEX pack_blocks_by_pack ON pack_blocks (pack, start, length);
CREATE TABLE totals AS SELECT 0 AS size_bytes, 0 AS stored_bytes;
CREATE TRIGGER block_added AFTER INSERT ON pack_blocks BEGIN
    UPDATE totals
    SET size_bytes = size_bytes + new.size_bytes, stored_bytes = stored_bytes + min(new.length, new.size_bytes);
END;
CREATE TRIGGER block_replaced AFTER UPDATE OF length ON pack_blocks WHEN new.length != old.length BEGIN
    UPDATE totals SET stored_bytes = stored_bytes + min(new.length, new.size_bytes) - min(old.length, old.size_bytes);
END;
CREATE TRIGGER block_deleted AFTER DELETE ON pack_blocks BEGIN
    UPDATE totals
    SET size_bytes = size_bytes - old.size_bytes, stored_bytes = stored_bytes - min(old.length, old.size_bytes);
END
"""


class SqliteDatabase:
    """A ``Database`` with separate connections for reading and writing, so that reads never wait for a sync."""

    repair_hint = "restore it from a backup"

    def __init__(self, path: Path, connect: Callable[[], sqlite3.Connection], *, sync: bool = True) -> None:
        self._path = path
        self._sync = sync
        self._write_lock = threading.Lock()
        self._read_lock = threading.Lock()
        with self._translate_errors():
            self._writer = connect()
            self._writer.executescript("PRAGMA foreign_keys=ON; PRAGMA temp_store=MEMORY")
            self._reader = connect()

    def read(self, sql: str, parameters: Sequence[object] = ()) -> list[Any]:
        with self._translate_errors(), self._read_lock:
            return self._reader.execute(sql, parameters).fetchall()

    def write(self, queries: Sequence[Query], *, durable: bool = True) -> list[Any]:
        with self._translate_errors(), self._write_lock, self._writer as connection:
            connection.execute(f"PRAGMA synchronous={'FULL' if durable and self._sync else 'NORMAL'}")
            return [row for query in queries for row in connection.execute(*query)]

    def close(self) -> None:
        with self._write_lock, self._read_lock:
            self._reader.close()
            self._writer.close()

    @contextmanager
    def _translate_errors(self) -> Iterator[None]:
        try:
            yield
        except sqlite3.Error as exc:
            if is_out_of_space(exc):
                raise StoreFull(str(self._path.parent)) from exc
            name = getattr(exc, "sqlite_errorname", "")
            hint = self.repair_hint if name.startswith(("SQLITE_CORRUPT", "SQLITE_NOTADB")) else None
            raise ConfigurationError(f"cannot use the block index {self._path}: {exc}", hint=hint) from exc


class IndexFile(SqliteDatabase):
    """The index of a block directory."""

    repair_hint = "stop the process and delete the file; it is rebuilt from the packs at the next start"

    def __init__(self, path: Path, *, sync: bool) -> None:
        super().__init__(path, self._connect, sync=sync)

    def _connect(self) -> sqlite3.Connection:
        return sqlite_file.connect_if_read_only(self._path) or sqlite_file.connect(
            self._path,
            schema=_SCHEMA,
            version=SCHEMA_VERSION,
            pragmas=("auto_vacuum=INCREMENTAL", "journal_mode=WAL"),
            busy_timeout_s=BUSY_TIMEOUT_S,
        )

    def total_bytes(self) -> int:
        return int(self.read("SELECT size_bytes FROM totals")[0][0])

    def stored_bytes(self) -> int:
        """Return the compressed size of all blocks. A block never counts for more than its original size."""
        return int(self.read("SELECT stored_bytes FROM totals")[0][0])

    def shrink(self) -> None:
        """Return free pages to the file system, in steps that are short enough for writers to continue."""
        step_pages = 1_000
        for _ in range(0, self.read("PRAGMA freelist_count")[0][0] + 1, step_pages):
            with self._write_lock, suppress(sqlite3.OperationalError):  # the next call catches up
                self._writer.executescript(f"PRAGMA incremental_vacuum({step_pages}); PRAGMA wal_checkpoint(TRUNCATE)")
