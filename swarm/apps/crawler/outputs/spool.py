"""An append-only file that holds an unfinished output, with one opaque entry per task.

A crash can damage only the last entry, which the next command truncates. Entries are read back in the order in which
their tasks were queued, regardless of when they were added.

Releases before format 4 wrote no positions, and marked results with gaps as final. Their entries are ignored, so those
tasks are downloaded again.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import shutil
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence, Set
from pathlib import Path
from typing import IO, Final

from swarm.model import TaskId
from swarm.system.files.scratch import DiskSet, ScratchDatabase
from swarm.system.process.portable import lock_file
from swarm.system.process.xdg import get_xdg_home

#: Spools older than this are considered abandoned.
MAX_AGE_S: Final = 30 * 86_400.0
#: The file with an output's gaps and doubts. It must outlast the interval of a monthly or quarterly job.
MARKER_SUFFIX: Final = ".incomplete"
MAX_MARKER_AGE_S: Final = 100 * 86_400.0
_TASK_CHARS: Final = 36


def spool_directory(environment: Mapping[str, str]) -> Path:
    """Return the directory for spools and temporary files, after deleting abandoned ones."""
    base = get_xdg_home("state", environment) / "swarm" / "outputs"
    base.mkdir(parents=True, exist_ok=True, mode=0o700)
    for old in base.iterdir():
        max_age_s = MAX_MARKER_AGE_S if old.suffix == MARKER_SUFFIX else MAX_AGE_S
        with contextlib.suppress(FileNotFoundError):
            if old.stat().st_mtime < time.time() - max_age_s:
                shutil.rmtree(old) if old.is_dir() else old.unlink()
    return base


class Spool:
    """The spool of one output, identified by ``parts``.

    The file survives ``close`` so that the next command can resume. If another process has it locked, a temporary file
    is used instead.
    """

    def __init__(self, directory: Path, parts: Sequence[str]) -> None:
        path = directory / hashlib.sha256(repr([*parts]).encode()).hexdigest()[:32]
        self._path: Path | None = path
        self._file: IO[bytes] = open(path, "a+b")  # noqa: SIM115 -- closed by close
        if not lock_file(self._file):
            self._file.close()
            self._path, self._file = None, tempfile.TemporaryFile(dir=directory)  # noqa: SIM115
        # Only the ID identifies a task: spools of earlier releases may have 0 as its position.
        self._index = ScratchDatabase("entry (task PRIMARY KEY, position, start) WITHOUT ROWID")
        self._has_entries = False
        self._known: DiskSet[TaskId] = DiskSet()
        self._end = self._recover()

    @property
    def known(self) -> Set[TaskId]:
        """The tasks for which an earlier command wrote final entries."""
        return self._known

    def add(self, task: TaskId, piece: bytes, *, is_final: bool = True, position: int = 0) -> None:
        """Append a task's entry. Unless it is final, the next command downloads the task again."""
        header = b"%s %d %d %d\n" % (task.encode("ascii"), is_final, len(piece), position)
        self._file.write(header + piece)
        self._add_to_index(position, task.encode("ascii"), self._end)
        self._end += len(header) + len(piece)

    def __iter__(self) -> Iterator[bytes]:
        """Yield the latest entry of each task, ordered by position and then by task ID."""
        self._file.flush()
        for start in self._index.select("SELECT start FROM entry ORDER BY position, task"):
            self._file.seek(start)
            yield self._file.read(int(self._file.readline().split()[2]))

    def flush(self) -> None:
        """Flush the entries so that they survive the process being killed."""
        self._file.flush()

    def close(self) -> None:
        """Close the file, and delete it if it has no entries."""
        if self._path is not None and not self._has_entries:
            self._path.unlink(missing_ok=True)
        with contextlib.suppress(OSError):  # entries that do not fit on the disk are downloaded again
            self._file.close()

    def delete(self) -> None:
        """Close and delete the file."""
        if self._path is not None:
            self._path.unlink(missing_ok=True)
        self.close()

    def _add_to_index(self, position: int, task: bytes, offset: int) -> None:
        self._index.execute("REPLACE INTO entry VALUES (?, ?, ?)", task, position, offset)
        self._has_entries = True

    def _recover(self) -> int:
        """Index the existing entries, truncate any incomplete one, and return the new file size."""
        size, end = self._file.seek(0, os.SEEK_END), 0
        self._file.seek(0)
        while end < size:
            header = self._file.readline(100)
            try:
                task, is_final, length, *rest = header.split()
                following = end + len(header) + int(length)
                position = int(rest[0]) if rest else None
            except ValueError:
                break
            if following > size or not header.endswith(b"\n") or len(task) != _TASK_CHARS:
                break
            if int(is_final) and position is not None:
                self._add_to_index(position, task, end)
                self._known.add(task.decode("ascii"))
            end = following
            self._file.seek(end)
        self._file.truncate(end)
        return end
