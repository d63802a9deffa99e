"""The record of the commands that have run in one directory. The current run's are on the disk too, to bound memory."""

from __future__ import annotations

import io
import os
import sqlite3
from collections.abc import Iterator
from pathlib import Path
from typing import IO, Any, Final, NamedTuple

import msgspec

from swarm.apps.each.running import Command, Content
from swarm.system.process.retention import delete_tree, has_expired, name_entry
from swarm.system.process.xdg import get_xdg_home

#: A journal is a cache, which expires once no run has used it for this long.
_KEPT_S: Final = 30 * 24 * 3600
_BUSY_TIMEOUT_S: Final = 60
_SCHEMA: Final = """
PRAGMA journal_mode = WAL;
PRAGMA synchronous = NORMAL;
PRAGMA temp.journal_mode = OFF;
CREATE TABLE IF NOT EXISTS finished (slot TEXT PRIMARY KEY, version TEXT, task TEXT, output BLOB, file_count INTEGER);
CREATE TABLE IF NOT EXISTS files (path BLOB PRIMARY KEY, slot TEXT, argument BLOB, stamp TEXT, planned_ns INTEGER);
CREATE INDEX IF NOT EXISTS files_by_slot ON files (slot);
CREATE TABLE IF NOT EXISTS detached (slot TEXT PRIMARY KEY, version TEXT, job TEXT);
CREATE TEMP TABLE run (
    number INTEGER PRIMARY KEY, slot TEXT, version TEXT, argument BLOB, task TEXT, command BLOB,
    is_done INTEGER, failure TEXT, errors BLOB
);
CREATE INDEX run_by_slot ON run (slot);
CREATE INDEX run_by_argument ON run (argument);
CREATE INDEX run_by_task ON run (task);
CREATE TEMP TABLE sources (path BLOB PRIMARY KEY);
"""
_DECODER: Final = msgspec.msgpack.Decoder(Command)


class Ended(NamedTuple):
    """A command of this run that has succeeded, or has a ``failure``."""

    number: int
    slot: str
    argument: bytes
    failure: str | None
    errors: bytes | None


class Writer(NamedTuple):
    """The command that has last written a file."""

    slot: str
    argument: bytes
    is_in_run: bool
    #: The file has not changed since.
    is_intact: bool
    planned_ns: int


def get_cache_directory() -> Path:
    """Return the directory of the journals. Opening one deletes any entry that has expired."""
    return get_xdg_home("cache") / "task-swarm" / "each"


class Journal:
    """The journal of a directory. Its paths are relative to that."""

    def __init__(self, directory: Path) -> None:
        self.directory: Final = directory
        parent = get_cache_directory()
        self._home: Final = parent / name_entry(os.path.realpath(directory))
        self._home.mkdir(mode=0o700, parents=True, exist_ok=True)
        os.utime(self._home)
        for other in parent.iterdir():
            if has_expired(other, _KEPT_S):
                delete_tree(other)
        self._db: Final = sqlite3.connect(self._home / "journal.sqlite", timeout=_BUSY_TIMEOUT_S, isolation_level=None)
        self._db.executescript(_SCHEMA)

    def close(self) -> None:
        self._db.close()

    def has_argument(self, argument: str) -> bool:
        return self._find("SELECT 1 FROM run WHERE argument = ?", os.fsencode(argument)) is not None

    def add(self, command: Command, *, is_done: bool, task: str | None = None) -> None:
        """Add a command to this run."""
        data = msgspec.msgpack.encode(command)
        row = (command.number, command.slot, command.version, command.argument, task, data, is_done)
        self._db.execute("INSERT OR REPLACE INTO run VALUES (?, ?, ?, ?, ?, ?, ?, NULL, NULL)", row)
        for source in command.sources:
            path = os.path.realpath(self.directory / os.fsdecode(source.path))
            self._db.execute("INSERT OR IGNORE INTO sources VALUES (?)", (os.fsencode(path),))

    def count(self) -> tuple[int, int, int]:
        """Return the numbers of this run's commands: all, those that are done, and those of them that have failed."""
        return self._db.execute("SELECT count(*), count(nullif(is_done, 0)), count(failure) FROM run").fetchone()  # type: ignore[no-any-return]

    def list_waiting(self) -> Iterator[Command]:
        number = 0
        while row := self._find("SELECT command FROM run WHERE number > ? AND NOT is_done ORDER BY number", number):
            command = _DECODER.decode(row[0])
            number = command.number
            yield command

    def find_waiting(self, task: str) -> Command | None:
        """Return a task's command, unless it has succeeded."""
        row = self._find("SELECT command FROM run WHERE task = ? AND (NOT is_done OR failure IS NOT NULL)", task)
        return None if row is None else _DECODER.decode(row[0])

    def find_next(self, number: int) -> Ended | None:
        """Return the command that follows a number, if it is done."""
        query = "SELECT is_done, number, slot, argument, failure, errors FROM run WHERE number > ? ORDER BY number"
        row = self._find(query, number)
        return Ended(*row[1:]) if row and row[0] else None

    def has_finished(self, command: Command, task: str | None = None) -> bool:
        """Return whether this version of a command has succeeded, in any task or a given one, and has its files."""
        query = "SELECT file_count FROM finished WHERE slot = ? AND version = ? AND task = coalesce(?, task)"
        if (row := self._find(query, command.slot, command.version, task)) is None:
            return False
        files = self._db.execute("SELECT path, stamp FROM files WHERE slot = ?", (command.slot,)).fetchall()
        return len(files) == row[0] and all(self._stamp(os.fsdecode(path)) == stamp for path, stamp in files)

    def record_success(self, command: Command, task: str, output: Content, errors: bytes, paths: list[str]) -> None:
        """Keep a command's standard output, and note the files that have just been saved."""
        self._db.execute("DELETE FROM finished WHERE slot = ?", (command.slot,))
        if not isinstance(output, bytes):
            output.save(self._home / command.slot)
        files = [
            (os.fsencode(path), command.slot, command.argument, self._stamp(path), command.planned_ns) for path in paths
        ]
        row = (command.slot, command.version, task, output if isinstance(output, bytes) else None, len(paths))
        with self._db:
            self._db.execute("BEGIN IMMEDIATE")
            self._db.execute("DELETE FROM files WHERE slot = ?", (command.slot,))
            self._db.executemany("INSERT OR REPLACE INTO files VALUES (?, ?, ?, ?, ?)", files)
            self._db.execute("INSERT OR REPLACE INTO finished VALUES (?, ?, ?, ?, ?)", row)
        self.record_end(command, None, errors)

    def record_end(self, command: Command, failure: str | None, errors: bytes) -> None:
        query = "UPDATE run SET is_done = 1, failure = ?, errors = ? WHERE number = ?"
        self._db.execute(query, (failure, errors, command.number))

    def open_output(self, slot: str) -> IO[bytes]:
        """Open the standard output of a command that has succeeded."""
        (output,) = self._db.execute("SELECT output FROM finished WHERE slot = ?", (slot,)).fetchone()
        return (self._home / slot).open("rb") if output is None else io.BytesIO(output)

    def find_writer(self, path: str) -> Writer | None:
        query = "SELECT slot, argument, slot IN (SELECT slot FROM run), stamp, planned_ns FROM files WHERE path = ?"
        row = self._find(query, os.fsencode(path))
        return None if row is None else Writer(row[0], row[1], bool(row[2]), row[3] == self._stamp(path), row[4])

    def is_source(self, path: str) -> bool:
        """Return whether a file is an input of this run, or is within one."""
        real = Path(os.path.realpath(self.directory / path))
        return any(self._find("SELECT 1 FROM sources WHERE path = ?", bytes(one)) for one in (real, *real.parents))

    def record_detached(self, job: str) -> None:
        """Note that a job has the waiting commands."""
        query = "INSERT OR REPLACE INTO detached SELECT slot, version, ? FROM run WHERE NOT is_done"
        self._db.execute(query, (job,))

    def find_detached(self) -> str | None:
        """Return a job that has one of the waiting commands, and whose results have not been saved here."""
        row = self._find("SELECT job FROM run JOIN detached USING (slot, version) WHERE NOT is_done")
        return None if row is None else str(row[0])

    def forget_detached(self, job: str) -> None:
        self._db.execute("DELETE FROM detached WHERE job = ?", (job,))

    def _find(self, query: str, *parameters: object) -> tuple[Any, ...] | None:
        return self._db.execute(f"{query} LIMIT 1", parameters).fetchone()  # type: ignore[no-any-return]

    def _stamp(self, path: str) -> str | None:
        try:
            status = os.lstat(self.directory / path)
        except OSError:
            return None
        return f"{status.st_size} {status.st_mtime_ns}"
