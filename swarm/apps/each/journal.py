"""The record of the commands that have run in one directory. The current run's are on the disk too, to bound memory."""

from __future__ import annotations

import contextlib
import io
import os
import sqlite3
import stat
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import IO, Any, Final, NamedTuple

import msgspec

from swarm.apps.each.formats import Command, Content, Trace, stamp_path
from swarm.errors import SwarmError
from swarm.system.files.disk_full import is_out_of_space
from swarm.system.process.portable import lock_file
from swarm.system.process.retention import delete_tree, has_expired, name_entry
from swarm.system.process.xdg import get_xdg_home

#: A journal is a cache, which expires once no run has used it for this long.
_KEPT_S: Final = 30 * 24 * 3600
_BUSY_TIMEOUT_S: Final = 60
#: In ``Trace.stamps``, this stands for any version of a path.
ANY_STAMP: Final = "any"
_DIRECTORY_STAMP: Final = "directory"
#: ``detached`` has the commands of any job until their results have been saved, and ``parts`` has the files that are
#: being saved. Those are ready once ``finished`` has their command.
_SCHEMA: Final = """
PRAGMA journal_mode = WAL;
PRAGMA synchronous = NORMAL;
PRAGMA temp.journal_mode = OFF;
CREATE TABLE IF NOT EXISTS finished (slot TEXT PRIMARY KEY, version TEXT, task TEXT, output BLOB, file_count INTEGER);
CREATE TABLE IF NOT EXISTS traces (slot TEXT PRIMARY KEY, trace BLOB, is_volatile INTEGER);
CREATE TABLE IF NOT EXISTS files (path BLOB PRIMARY KEY, slot TEXT, argument BLOB, stamp TEXT, planned_ns INTEGER);
CREATE INDEX IF NOT EXISTS files_by_slot ON files (slot);
CREATE INDEX IF NOT EXISTS files_by_argument ON files (argument);
CREATE TABLE IF NOT EXISTS detached (slot TEXT PRIMARY KEY, version TEXT, job TEXT);
CREATE TABLE IF NOT EXISTS parts (run TEXT, temporary BLOB, path BLOB, replaced TEXT, is_ready INTEGER);
CREATE INDEX IF NOT EXISTS parts_by_path ON parts (run, path);
CREATE TEMP TABLE run (
    number INTEGER PRIMARY KEY, slot TEXT, version TEXT, argument BLOB, command BLOB,
    is_done INTEGER, failure TEXT, errors BLOB, output BLOB
);
CREATE INDEX run_by_slot ON run (slot);
CREATE INDEX run_by_argument ON run (argument);
CREATE TEMP TABLE members (task TEXT, position INTEGER, command BLOB, PRIMARY KEY (task, position));
CREATE TEMP TABLE sources (path BLOB PRIMARY KEY);
"""
_DECODER: Final = msgspec.msgpack.Decoder(Command)


class Ended(NamedTuple):
    """A command of this run that has succeeded, or has a ``failure``."""

    number: int
    slot: str
    argument: bytes
    failure: str | None
    #: None if it has been skipped, or if its error output is in a file.
    errors: bytes | None


class Writer(NamedTuple):
    """The command that has last written a file."""

    slot: str
    argument: bytes
    is_in_run: bool
    #: The file has not changed since.
    is_intact: bool
    planned_ns: int


class Success(NamedTuple):
    """What a command has printed, and what its result depends on."""

    task: str
    output: Content
    errors: Content
    trace: Trace


def get_cache_directory() -> Path:
    """Return the directory of the journals. Opening one deletes any entry that has expired."""
    return get_xdg_home("cache") / "task-swarm" / "each"


@contextlib.contextmanager
def explain_full_cache() -> Iterator[None]:
    try:
        yield
    except (OSError, sqlite3.Error) as exc:
        if not is_out_of_space(exc):
            raise
        hint = "make room there, or set XDG_CACHE_HOME to another disk"
        raise SwarmError(f"no space is left for the commands' results in {get_cache_directory()}", hint=hint) from exc


class Journal:
    """The journal of a directory. Its paths are relative to that.

    Attributes:
        home: The directory that has the journal.
        scratch: A directory for this run. If the run is killed, the next one cleans up after it.
    """

    def __init__(self, directory: Path) -> None:
        self.directory: Final = directory
        parent = get_cache_directory()
        self.home: Final = parent / name_entry(os.path.realpath(directory))
        self.home.mkdir(mode=0o700, parents=True, exist_ok=True)
        os.utime(self.home)
        for other in parent.iterdir():
            if has_expired(other, _KEPT_S):
                delete_tree(other)
        self._db: Final = sqlite3.connect(self.home / "journal.sqlite", timeout=_BUSY_TIMEOUT_S, isolation_level=None)
        with explain_full_cache():
            self._db.executescript(_SCHEMA)
        self._shared: Final[set[bytes]] = set()
        with self._write():  # no other run may see this one without its lock
            for scratch in self.home.glob("run-*"):
                if not _is_running(scratch):
                    self._end_run(scratch)
            self.scratch: Final = Path(tempfile.mkdtemp(prefix="run-", dir=self.home))
            self._lock: Final = (self.scratch / "lock").open("wb")
            lock_file(self._lock)

    def close(self) -> None:
        with contextlib.closing(self._db), self._write():
            self._lock.close()
            self._end_run(self.scratch)

    def has_argument(self, argument: str) -> bool:
        return self._find("SELECT 1 FROM run WHERE argument = ?", os.fsencode(argument)) is not None

    def has_slot(self, slot: str) -> bool:
        """Return whether any version of a command has succeeded."""
        return self._find("SELECT 1 FROM finished WHERE slot = ?", slot) is not None

    def add(self, command: Command, *, is_done: bool) -> None:
        """Add a command to this run, unless it has one with that number."""
        data = msgspec.msgpack.encode(command)
        row = (command.number, command.slot, command.version, command.argument, data, is_done)
        self._db.execute("INSERT OR IGNORE INTO run VALUES (?, ?, ?, ?, ?, ?, NULL, NULL, NULL)", row)
        self._add_sources(command)

    def replace(self, command: Command) -> None:
        self._db.execute(
            "UPDATE run SET command = ? WHERE number = ?", (msgspec.msgpack.encode(command), command.number)
        )
        self._add_sources(command)

    def _add_sources(self, command: Command) -> None:
        for source in command.sources:
            if source.path not in self._shared:
                path = os.path.realpath(self.directory / os.fsdecode(source.path))
                self._db.execute("INSERT OR IGNORE INTO sources VALUES (?)", (os.fsencode(path),))
            if source.is_shared:
                self._shared.add(source.path)

    def restart(self) -> None:
        """Let all of this run's commands wait."""
        self._db.execute("UPDATE run SET is_done = 0")

    def count(self) -> tuple[int, int, int]:
        """Return the numbers of this run's commands: all, those that are done, and those of them that have failed."""
        return self._db.execute("SELECT count(*), count(nullif(is_done, 0)), count(failure) FROM run").fetchone()  # type: ignore[no-any-return]

    def list_waiting(self) -> Iterator[Command]:
        number = 0
        while row := self._find("SELECT command FROM run WHERE number > ? AND NOT is_done ORDER BY number", number):
            command = _DECODER.decode(row[0])
            number = command.number
            yield command

    def find_unsaved(self, command: Command) -> int | None:
        """Return the number that this version of a command has in this run, unless it has succeeded."""
        query = "SELECT number FROM run WHERE slot = ? AND instr(version, ?) AND (NOT is_done OR failure NOT NULL)"
        row = self._find(query, command.slot, command.version)
        return None if row is None else int(row[0])

    def find_next(self, number: int) -> Ended | None:
        """Return the command that follows a number, if it is done."""
        query = "SELECT is_done, number, slot, argument, failure, errors FROM run WHERE number > ? ORDER BY number"
        row = self._find(query, number)
        return Ended(*row[1:]) if row and row[0] else None

    def list_failed(self) -> list[Ended]:
        query = "SELECT number, slot, argument, failure, errors FROM run WHERE failure NOT NULL ORDER BY number"
        return list(map(Ended._make, self._db.execute(query)))

    def list_files(self, command: Command) -> set[str]:
        """Return the paths that a command has last written."""
        return {
            os.fsdecode(path) for (path,) in self._db.execute("SELECT path FROM files WHERE slot = ?", (command.slot,))
        }

    def list_intact(self, argument: bytes) -> list[str]:
        """Return the paths that any command with an input has written, and that have not changed since."""
        rows = self._db.execute("SELECT path, stamp FROM files WHERE argument = ? ORDER BY path", (argument,))
        return [os.fsdecode(path) for path, stamp in rows if self._stamp(path) == stamp]

    def find_finished(self, command: Command, task: str | None = None) -> Trace | None:
        """Return a command's trace if this version has succeeded, in any task or a given one, and has its files."""
        query = """
            SELECT file_count, trace FROM finished LEFT JOIN traces USING (slot)
            WHERE slot = ? AND instr(?, version) AND task = coalesce(?, task)
        """
        if (row := self._find(query, command.slot, command.version, task)) is None:
            return None
        files = self._db.execute("SELECT path, stamp FROM files WHERE slot = ?", (command.slot,)).fetchall()
        if len(files) != row[0] or any(self._stamp(path) != stamp for path, stamp in files):
            return None
        trace = Trace() if row[1] is None else msgspec.msgpack.decode(row[1], type=Trace)
        for path, stamp in trace.stamps.items():
            current = stamp_path(os.fsdecode(path))
            if current != stamp and not (current and stamp == ANY_STAMP):
                return None
        return trace

    def plan_parts(self, parts: Mapping[str, str]) -> None:
        """Note the temporary file for each path, before it is created. An empty name deletes the path."""
        rows = [(os.fsencode(part), os.fsencode(path), self._stamp(path)) for path, part in parts.items()]
        with self._write():
            self._db.executemany(f"INSERT INTO parts VALUES ('{self.scratch.name}', ?, ?, ?, 0)", rows)  # noqa: S608

    def record_success(self, command: Command, success: Success, files: Mapping[str, str]) -> None:
        """Record a command, and then give its files their names, so that the next run can complete that.

        ``files`` has each path that the command writes, with its part. A directory is its own part.
        """
        output = success.output
        if not isinstance(output, bytes):
            self._db.execute("DELETE FROM finished WHERE slot = ?", (command.slot,))
            self._keep(output, self.home / command.slot)
        rows = [
            (os.fsencode(path), command.slot, command.argument, self._stamp(part), command.planned_ns)
            for path, part in files.items()
            if part
        ]
        row = (command.slot, command.version, success.task, output if isinstance(output, bytes) else None, len(rows))
        trace = (command.slot, msgspec.msgpack.encode(success.trace), success.trace.is_volatile)
        with self._write():
            self._db.execute("DELETE FROM files WHERE slot = ?", (command.slot,))
            self._db.executemany("INSERT OR REPLACE INTO files VALUES (?, ?, ?, ?, ?)", rows)
            self._db.execute("INSERT OR REPLACE INTO finished VALUES (?, ?, ?, ?, ?)", row)
            self._db.execute("INSERT OR REPLACE INTO traces VALUES (?, ?, ?)", trace)
            ready = [(self.scratch.name, os.fsencode(path)) for path in files]
            self._db.executemany("UPDATE parts SET is_ready = 1 WHERE run = ? AND path = ?", ready)
            self.forget_submitted(command)
        self.record_end(command, None, success.errors)

    def finish_parts(self, run: str | None = None) -> None:
        """Rename the parts that are ready, unless their paths have changed meanwhile, and delete the others."""
        run = run or self.scratch.name
        query = "SELECT temporary, path, replaced, is_ready FROM parts WHERE run = ? ORDER BY path DESC"
        for part, path, replaced, is_ready in self._db.execute(query, (run,)).fetchall():
            temporary = self.directory / os.fsdecode(part)
            target = self.directory / os.fsdecode(path)
            is_due = is_ready and self._stamp(path) == replaced
            with contextlib.suppress(FileNotFoundError, NotADirectoryError):
                if part and is_due:
                    temporary.replace(target)
                elif part:
                    temporary.unlink()
                elif is_due and replaced != _DIRECTORY_STAMP:
                    target.unlink()
                elif is_due and not os.listdir(target):
                    target.rmdir()
        with explain_full_cache():
            self._db.execute("DELETE FROM parts WHERE run = ?", (run,))

    def record_version(self, command: Command, version: str) -> None:
        self._db.execute("UPDATE finished SET version = ? WHERE slot = ?", (version, command.slot))

    def record_end(self, command: Command, failure: str | None, errors: Content, output: Content = b"") -> None:
        """Note that a command of this run has ended. Only a failed one has its standard output here."""
        if not isinstance(output, bytes):
            self._keep(output, self.scratch / command.slot)
        if not isinstance(errors, bytes):
            self._keep(errors, self.scratch / f"{command.slot}.errors")
        inline = (one if isinstance(one, bytes) else None for one in (errors, output))
        query = "UPDATE run SET is_done = 1, failure = ?, errors = ?, output = ? WHERE number = ?"
        self._db.execute(query, (failure, *inline, command.number))

    def forget_volatile(self, *, only_waiting: bool = False) -> None:
        """Forget the successes of this run's commands that cannot be verified, so that no later run skips those."""
        slots = "SELECT slot FROM run JOIN traces USING (slot) WHERE is_volatile"
        if only_waiting:
            slots += " AND NOT is_done"
        with self._write():
            for (slot,) in self._db.execute(f"{slots} AND slot IN (SELECT slot FROM finished WHERE output IS NULL)"):  # noqa: S608
                (self.home / slot).unlink(missing_ok=True)
            self._db.execute(f"DELETE FROM finished WHERE slot IN ({slots})")  # noqa: S608
            self._db.execute(f"DELETE FROM traces WHERE slot IN ({slots})")  # noqa: S608

    def open_output(self, ended: Ended) -> IO[bytes]:
        """Open the standard output of a command."""
        if ended.failure is None:
            row = self._find("SELECT output FROM finished WHERE slot = ?", ended.slot)
        else:
            row = self._find("SELECT output FROM run WHERE number = ?", ended.number)
        if row is not None and row[0] is not None:
            return io.BytesIO(row[0])
        return ((self.home if ended.failure is None else self.scratch) / ended.slot).open("rb")

    def open_errors(self, ended: Ended) -> IO[bytes]:
        """Open the error output of a command."""
        if ended.errors is None:
            with contextlib.suppress(FileNotFoundError):
                return (self.scratch / f"{ended.slot}.errors").open("rb")
        return io.BytesIO(ended.errors or b"")

    def find_writer(self, path: str) -> Writer | None:
        query = "SELECT slot, argument, slot IN (SELECT slot FROM run), stamp, planned_ns FROM files WHERE path = ?"
        row = self._find(query, os.fsencode(path))
        return None if row is None else Writer(row[0], row[1], bool(row[2]), row[3] == self._stamp(path), row[4])

    def is_source(self, path: str) -> bool:
        """Return whether a file is an input of this run, or is within one."""
        real = Path(os.path.realpath(self.directory / path))
        return any(self._find("SELECT 1 FROM sources WHERE path = ?", bytes(one)) for one in (real, *real.parents))

    def record_submitted(self, job: str) -> None:
        """Note that a job is about to get the waiting commands."""
        (self.scratch / job).touch()
        query = "INSERT OR REPLACE INTO detached SELECT slot, version, ? FROM run WHERE NOT is_done"
        self._db.execute(query, (job,))

    def list_submitted(self) -> list[str]:
        """Return the jobs that may have results of the waiting commands."""
        query = """
            SELECT DISTINCT job FROM run JOIN detached USING (slot)
            WHERE instr(run.version, detached.version) AND NOT is_done
        """
        return [job for (job,) in self._db.execute(query)]

    def is_followed(self, job: str) -> bool:
        """Return whether the run that has submitted a job is still running."""
        return any(_is_running(file.parent) for file in self.home.glob(f"run-*/{job}"))

    def forget_submitted(self, command: Command) -> None:
        self._db.execute("DELETE FROM detached WHERE slot = ? AND version = ?", (command.slot, command.version))

    def add_task(self, task: str, commands: Sequence[Command]) -> None:
        rows = [(task, position, msgspec.msgpack.encode(command)) for position, command in enumerate(commands)]
        self._db.executemany("INSERT OR REPLACE INTO members VALUES (?, ?, ?)", rows)

    def list_members(self, task: str) -> list[Command]:
        rows = self._db.execute("SELECT command FROM members WHERE task = ? ORDER BY position", (task,))
        return [_DECODER.decode(data) for (data,) in rows]

    @contextlib.contextmanager
    def _write(self) -> Iterator[None]:
        with explain_full_cache(), self._db:
            self._db.execute("BEGIN IMMEDIATE")
            yield

    def _end_run(self, scratch: Path) -> None:
        self.finish_parts(scratch.name)
        delete_tree(scratch)

    def _keep(self, output: Content, path: Path) -> None:
        assert not isinstance(output, bytes)  # noqa: S101 -- the caller has checked
        if output.path is not None:
            output.path.replace(path)
        else:
            output.save(self.scratch / "output").replace(path)

    def _find(self, query: str, *parameters: object) -> tuple[Any, ...] | None:
        return self._db.execute(f"{query} LIMIT 1", parameters).fetchone()  # type: ignore[no-any-return]

    def _stamp(self, path: str | bytes) -> str | None:
        try:
            status = os.lstat(self.directory / os.fsdecode(path))
        except OSError:
            return None
        return _DIRECTORY_STAMP if stat.S_ISDIR(status.st_mode) else f"{status.st_size} {status.st_mtime_ns}"


def _is_running(scratch: Path) -> bool:
    try:
        with (scratch / "lock").open("ab") as lock:
            return not lock_file(lock)
    except FileNotFoundError:
        return False
