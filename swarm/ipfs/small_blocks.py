"""The ``small.sqlite`` file of earlier releases. Block directories read it to upgrade or back it up."""

from __future__ import annotations

import json
import sqlite3
import threading
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, Final

import structlog

from swarm.errors import ConfigurationError
from swarm.model import Cid
from swarm.system.files import sqlite_file

log = structlog.get_logger()

SCHEMA_VERSION: Final = 1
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
_GET: Final = "SELECT cid, data FROM blocks WHERE cid IN (SELECT value FROM json_each(?))"
_NEXT: Final = "SELECT n, cid FROM blocks WHERE n > ? ORDER BY n LIMIT ?"


class SmallBlocks:
    """A reader of a SQLite database of blocks.

    Raises:
        ConfigurationError: The file cannot be opened, is corrupt, or has a newer version.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        #: Blocks that are listed but unreadable.
        self.damaged: set[Cid] = set()
        try:
            self._reader = _connect(path)
        except sqlite3.Error as exc:
            raise ConfigurationError(f"cannot use the block database {path}: {exc}", hint=REPAIR_HINT) from exc
        self._read_lock = threading.Lock()

    def get(self, cids: Iterable[Cid]) -> dict[Cid, bytes]:
        """Return the data of these blocks, omitting missing and unreadable ones."""
        return dict(self._read_rows([cid for cid in cids if cid not in self.damaged]))

    def cids(self) -> Iterator[Cid]:
        """Yield all CIDs, oldest first. Blocks added or deleted concurrently may be omitted."""
        return self._scan(_NEXT, after=0)

    def indexed_cids(self) -> Iterator[Cid]:
        """Yield all CIDs from the index, which may be intact when the table is not."""
        return self._scan("SELECT cid, cid FROM blocks WHERE cid > ? ORDER BY cid LIMIT ?", after="")

    def close(self) -> None:
        self._reader.close()

    def _scan(self, statement: str, *, after: object) -> Iterator[Cid]:
        try:
            while rows := self._read(statement, after, SCAN_ROWS):
                after = rows[-1][0]
                yield from (cid for _, cid in rows)
        except sqlite3.DatabaseError as exc:
            if not _is_corruption(exc):
                raise
            raise ConfigurationError(f"the block database {self._path} is damaged: {exc}", hint=REPAIR_HINT) from exc

    def _read_rows(self, cids: list[Cid]) -> list[Any]:
        """Query rows by CID. If the file is corrupt, retry one by one to read the intact rows."""
        try:
            return self._read(_GET, json.dumps(cids))
        except sqlite3.DatabaseError as exc:
            if not _is_corruption(exc):
                raise
            if len(cids) > 1:
                return [row for cid in cids for row in self._read_rows([cid])]
            self.damaged.add(cids[0])
            log.warning("block_damaged", cid=cids[0], file=str(self._path), reason=str(exc), todo=REPAIR_HINT)
            return []

    def _read(self, statement: str, *values: object) -> list[Any]:
        with self._read_lock:
            return self._reader.execute(statement, values).fetchall()


def _is_corruption(exc: sqlite3.DatabaseError) -> bool:
    """Distinguish corruption from lock and I/O errors, which raise subclasses."""
    return type(exc) is sqlite3.DatabaseError


def _connect(path: Path) -> sqlite3.Connection:
    if read_only := sqlite_file.connect_if_read_only(path):
        return read_only
    return sqlite_file.connect(
        path, schema=_SCHEMA, version=SCHEMA_VERSION, pragmas=("journal_mode=WAL",), busy_timeout_s=BUSY_TIMEOUT_S
    )
