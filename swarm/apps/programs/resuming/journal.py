"""The file in which a run of a program records its calls. A resumed run continues the file of the previous one."""

from __future__ import annotations

import contextlib
import os
import sys
import time
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import BinaryIO, Final

from swarm.apps.functions.pool.log import POOL_LOG
from swarm.apps.programs import private_directories
from swarm.apps.programs.resuming.records import (
    LENGTH_BYTES,
    Record,
    Returned,
    Sent,
    Started,
    TaskKey,
    append_record,
    read_records,
)
from swarm.apps.programs.resuming.scripts import identify_script
from swarm.system.process import retention
from swarm.system.process.locks import lock_for_process
from swarm.system.process.retention import UNFINISHED

_SUFFIX: Final = ".journal"
#: A killed program may have written a file for this long after its last record.
_LAST_WRITE_NS: Final = 10**9
#: A pipe such as ``tee`` may write the program's last output this much later.
_PIPE_NS: Final = 20_000_000
_AT_LIMIT: Final = (
    "Further calls are not recorded for --resume, because the journals have reached\n"
    f"their limit. Free some disk space, or set {retention.LIMIT_VARIABLE}."
)


class Journal:
    """A locked journal. If it cannot be written, the program continues without it.

    Args:
        directory: The working directory in which the program started.
        arguments: Those of ``python``.
        is_resumed: Continue the latest journal of this command, or else an unfinished one of its script.

    Attributes:
        records: Those of the earlier runs.
        written_ns: The time of their last record, or of their exit.
        ended_ns: The time until which they may have written files.
        follows_unfinished: The previous run of this command did not finish, and is not being resumed.
        is_recording: Further calls are recorded.
    """

    def __init__(self, directory: str, arguments: Sequence[str], *, is_resumed: bool) -> None:
        self.records: list[Record] = []
        self.written_ns = 0
        self.ended_ns = 0
        self.follows_unfinished = False
        self.path: Path | None = None
        self.is_recording = not retention.is_recording_off()
        self._descriptor = -1
        self._earlier_bytes = 0
        #: The offset and the size of each task's values. They may not all fit in memory.
        self._values: Final[dict[TaskKey, tuple[int, int]]] = {}
        if self.is_recording or is_resumed:
            with self._survive_errors():
                self._open(directory, arguments, is_resumed=is_resumed)
        self._allowance: Final = retention.Allowance(str(self.path))

    def add(self, record: Record) -> None:
        """Append a record. At the limit, changes to files still count, because they can outdate the recorded calls."""
        if self.path is not None:
            with self._survive_errors():
                append_record(self._descriptor, record)

    def add_task(self, record: Sent) -> None:
        if self.is_recording and not self._allowance.has_room(0):
            self._stop_recording()
        if self.is_recording:
            self.add(record)

    def read_values(self, task: TaskKey) -> bytes | None:
        """Return the pickled values of an earlier task of the own lane, if they were kept."""
        if task not in self._values:
            return None
        offset, size_bytes = self._values[task]
        return os.pread(self._descriptor, size_bytes, offset)  # closing another descriptor would release the lock

    def iter_records(self) -> Iterator[Record]:
        """Yield the records of all runs, including those that other processes have added to this one."""
        with contextlib.suppress(OSError), open(self._descriptor, "rb", closefd=False) as file:
            file.seek(0)
            yield from read_records(file)

    def mark(self, *, is_finished: bool) -> None:
        if self.path is not None:
            with contextlib.suppress(OSError):
                if is_finished:
                    self.path.with_suffix(UNFINISHED).unlink()
                else:
                    self.path.with_suffix(UNFINISHED).touch()

    def note_end(self) -> None:
        """Set the journal's time, so that the program's own outputs do not seem to be later changes."""
        with contextlib.suppress(AttributeError, OSError, ValueError):  # the program may close or replace the stream
            sys.stdout.flush()
        if self.path is not None:
            with contextlib.suppress(OSError):
                ended_ns = time.time_ns() + _PIPE_NS
                os.utime(self._descriptor, ns=(ended_ns, ended_ns))

    def discard(self) -> None:
        """Drop this run's records, and keep those of the runs that it has resumed."""
        if self._earlier_bytes:
            with contextlib.suppress(OSError):
                os.ftruncate(self._descriptor, self._earlier_bytes)
                # Other processes may still append. A reader stops at these zeros.
                os.ftruncate(self._descriptor, self._earlier_bytes + LENGTH_BYTES)
        elif self.path is not None:
            _delete(self.path)
        self.path = None
        self.is_recording = False

    def _stop_recording(self) -> None:
        self.is_recording = False
        POOL_LOG.warning(_AT_LIMIT)

    def _open(self, directory: str, arguments: Sequence[str], *, is_resumed: bool) -> None:
        folder = _open_folder(directory, arguments)
        command = _name_command(directory, arguments)
        ended = _list_ended(folder, command)
        same = [path for path in ended if path.name.startswith(command)]
        path = folder / f"{command}-{os.urandom(8).hex()}{_SUFFIX}"
        if is_resumed and (previous := _choose_previous(ended, command)):
            if not same:
                POOL_LOG.warning("Resuming an unfinished run of this script that had other arguments.")
                path = path.with_stem(f"{command}-{retention.identify_run(previous.stem)}")
                previous.with_suffix(UNFINISHED).rename(path.with_suffix(UNFINISHED))
                previous = previous.rename(path)
            path = previous
            self.written_ns = path.stat().st_mtime_ns
            self.ended_ns = self.written_ns + _LAST_WRITE_NS
            with path.open("r+b") as file:
                self._read(file)
                self._earlier_bytes = file.truncate(file.tell())
        elif same:
            self.follows_unfinished = same[0].with_suffix(UNFINISHED).exists()
        elif not is_resumed and _has_misplaced_option(ended, directory, arguments):
            POOL_LOG.warning("No results are reused, because --resume must come before the script's name.")
        self._descriptor = os.open(path, os.O_RDWR | os.O_APPEND | os.O_CREAT, 0o600)
        lock_for_process(self._descriptor, path, os.F_TLOCK)
        self.path = path
        for old in same[1:]:
            _delete(old)
        with contextlib.suppress(OSError):  # this run's journal does not depend on it
            _delete_old(folder.parent, own=path)
        if self.is_recording and retention.is_at_limit():
            private_directories.delete_unneeded()  # otherwise, only the next run with --on would
            if retention.is_at_limit():
                self._stop_recording()
        if not (self.is_recording or self._earlier_bytes):
            self.discard()

    def _read(self, file: BinaryIO) -> None:
        for record in read_records(file):
            if isinstance(record, Returned):  # it ends with its data
                self._values[record.task] = (file.tell() - len(record.data), len(record.data))
            else:
                self.records.append(record)

    @contextlib.contextmanager
    def _survive_errors(self) -> Iterator[None]:
        try:
            yield
        except OSError as exc:
            self.discard()  # one with a gap could return stale results
            POOL_LOG.warning("This run cannot be resumed later, because its journal cannot be written:\n  %s", exc)


def read_hash_seed(directory: str, arguments: Sequence[str]) -> int | None:
    """Return the hash seed of the run that would be resumed."""
    with contextlib.suppress(OSError):
        command = _name_command(directory, arguments)
        if path := _choose_previous(_list_ended(_open_folder(directory, arguments), command), command):
            with path.open("rb") as file:
                if isinstance(first := next(read_records(file), None), Started):
                    return first.hash_seed
    return None


def _open_folder(directory: str, arguments: Sequence[str]) -> Path:
    name = retention.name_entry(identify_script(directory, arguments))
    folder = retention.open_state_directory(retention.JOURNALS) / name
    folder.mkdir(exist_ok=True)
    os.utime(folder)  # another run may be deleting old folders
    return folder


def _list_ended(folder: Path, command: str) -> list[Path]:
    """Return the journals that can be resumed: those of one command first, and then the latest."""
    journals = _list_unlocked(folder.glob(f"*{_SUFFIX}"))
    paths = [path for path in journals if retention.measure_tree(path) and not retention.has_expired(path)]
    return sorted(paths, key=lambda path: not path.name.startswith(command))


def _list_unlocked(paths: Iterable[Path]) -> list[Path]:
    """Return the journals that no other program is writing, the latest first."""
    journals = []
    for path in paths:
        with contextlib.suppress(OSError), path.open("rb") as file:
            lock_for_process(file.fileno(), path, os.F_TEST)  # taking it could make a starting run lose its journal
            journals.append(path)
    return retention.sort_latest_first(journals)


def _delete_old(directory: Path, *, own: Path) -> None:
    """Delete the journals that have expired, and the oldest of finished runs while room is short."""
    others = (path for path in directory.glob(f"*/*{_SUFFIX}") if path != own)  # closing it would release its lock
    excess_bytes = retention.count_excess_bytes()
    for path in reversed(_list_unlocked(others)):
        if retention.has_expired(path) or (excess_bytes > 0 and not path.with_suffix(UNFINISHED).exists()):
            excess_bytes -= retention.measure_tree(path)
            _delete(path)
    for folder in directory.iterdir():
        with contextlib.suppress(OSError):  # it still has journals
            if retention.has_expired(folder):
                folder.rmdir()


def _choose_previous(ended: Iterable[Path], command: str) -> Path | None:
    return next((one for one in ended if one.name.startswith(command) or one.with_suffix(UNFINISHED).exists()), None)


def _has_misplaced_option(ended: Iterable[Path], directory: str, arguments: Sequence[str]) -> bool:
    """Return whether the script has got ``--resume``, although there is a run that the option would have resumed."""
    others = [argument for argument in arguments if argument != "--resume"]
    return len(others) < len(arguments) and _choose_previous(ended, _name_command(directory, others)) is not None


def _delete(path: Path) -> None:
    with contextlib.suppress(OSError):
        path.unlink()
        path.with_suffix(UNFINISHED).unlink()


def _name_command(directory: str, arguments: Sequence[str]) -> str:
    words = (word.removeprefix("./").removeprefix(f"{directory}/") for word in arguments)
    return retention.name_entry("\0".join(words))
