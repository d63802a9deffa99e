"""Resumable outputs that collect a job's rows while it runs.

Rows are spooled, and nothing that an earlier run wrote changes before ``finish``. Only a table without rows of other
runs is written to at once. After an interruption, ``known`` lists the tasks that need not be read again.
"""

from __future__ import annotations

import contextlib
import io
import os
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import IO, TYPE_CHECKING, Any, Protocol

import orjson

from swarm.errors import SwarmError
from swarm.model import TaskId
from swarm.outputs.formats import FORMATS
from swarm.outputs.outfile import open_outfile, told
from swarm.outputs.spool import Spool, spool_directory
from swarm.outputs.target import DATABASES, PAGES, Target

if TYPE_CHECKING:
    from swarm.outputs.database import Table
    from swarm.outputs.s3 import Bucket

__all__ = ["Output", "open_output"]


class Output(Protocol):
    """A destination for a job's rows or pages."""

    #: The tasks that an interrupted command already added.
    known: frozenset[TaskId]

    @property
    def has_previous(self) -> bool:
        """Whether ``finish`` may replace existing data."""

    def add(self, task: TaskId, found: Sequence[Any], *, is_final: bool = True, emptied: Sequence[str] = ()) -> None:
        """Add a task's rows or pages.

        Args:
            task: the task's ID.
            found: its rows or pages.
            is_final: the task need not be read again after an interruption.
            emptied: URLs that were read successfully and have no rows.
        """

    def flush(self) -> None:
        """Persist the added rows so that they survive a crash."""

    def finish(self) -> int:
        """Complete the output and return the number of rows or pages."""


@contextlib.contextmanager
def open_output(target: Target, run: str) -> Iterator[Output]:
    """An output for the rows of one run.

    Args:
        target: where to.
        run: names the job and what is taken of it: the same run goes on where it was cut off.
    """
    if target.shape in DATABASES:
        from swarm.outputs.database import open_table

        with open_table(target, run) as table:
            if table.has_previous:
                with contextlib.closing(_StagedTable(target, run, table)) as staged:
                    yield staged
            else:
                yield table
        return
    with contextlib.closing(_File(target, run)) as file:
        yield file


class _StagedTable:
    """A table with rows of other runs, which is updated only once this run is known to be good."""

    has_previous = True

    def __init__(self, target: Target, run: str, table: Table) -> None:
        self._name, self._table = target.name, table
        self._spool = Spool(spool_directory(os.environ), (run, target.name, target.table))
        self.known = table.known | self._spool.known

    def add(self, task: TaskId, found: Sequence[Any], *, is_final: bool = True, emptied: Sequence[str] = ()) -> None:
        with told(self._name):
            self._spool.add(task, orjson.dumps([task, found, emptied]), is_final=is_final)

    def flush(self) -> None:
        with told(self._name):
            self._spool.flush()

    def finish(self) -> int:
        self.flush()
        for task, rows, emptied in map(orjson.loads, self._spool):
            self._table.add(task, rows, emptied=emptied)
        written = self._table.finish()
        self._spool.forget()
        return written

    def close(self) -> None:
        self._spool.close()


class _File:
    """A file, or an object in a bucket."""

    def __init__(self, target: Target, run: str) -> None:
        self._target = target
        self._encode, self._write = _archive(target) if target.shape in PAGES else _table(target.shape)
        self._bucket: Bucket | None = None
        if target.is_object:
            from swarm.outputs.s3 import Bucket

            self._bucket = Bucket(target)
        place = target.place if target.is_object else os.path.realpath(target.place)
        self._directory = spool_directory(os.environ)
        self._spool = Spool(self._directory, (run, place, target.shape))
        self.known = self._spool.known
        self._encoding = None if target.shape in PAGES else FORMATS[target.shape].encoding

    @property
    def has_previous(self) -> bool:
        if self._bucket is not None:
            size_bytes = self._bucket.read_size()
        else:
            size_bytes = os.path.getsize(self._target.place) if self._target.is_there else 0
        return size_bytes is None or size_bytes > self._measure_empty()

    def _measure_empty(self) -> int:
        """Return the size of a file without rows, which may still have a header."""
        if self._target.shape in PAGES:
            return 0
        buffer = io.BytesIO()
        with buffer if self._encoding is None else io.TextIOWrapper(buffer, self._encoding, newline="") as file:
            self._write((), file)
            return file.tell()

    def add(self, task: TaskId, found: Sequence[Any], *, is_final: bool = True, emptied: Sequence[str] = ()) -> None:
        with self._told():
            self._spool.add(task, self._encode(found), is_final=is_final)

    def flush(self) -> None:
        with self._told():
            self._spool.flush()

    def finish(self) -> int:
        with self._told():
            self._spool.flush()
        mode, encoding = ("wb", "") if self._encoding is None else ("w", self._encoding)
        with self._open(mode, encoding) as file:
            written = self._write(self._spool, file)
        self._spool.forget()
        return written

    def close(self) -> None:
        self._spool.close()

    def _open(self, mode: str, encoding: str) -> contextlib.AbstractContextManager[IO[Any]]:
        if self._bucket is not None:
            return self._bucket.open(mode, encoding, self._directory)
        return open_outfile(self._target.place, mode, encoding=encoding)

    @contextlib.contextmanager
    def _told(self) -> Iterator[None]:
        """Where there is no room, take none."""
        try:
            hint = f"what was kept for it in {self._directory} is gone again; XDG_STATE_HOME names another place"
            with told(self._target.name, hint=hint):
                yield
        except SwarmError:
            self._spool.forget()
            raise


#: How what a task gave is kept, and how a file is made of what was kept.
_Way = tuple[Callable[[Sequence[Any]], bytes], Callable[[Iterable[bytes], IO[Any]], int]]


def _table(shape: str) -> _Way:
    def encode(rows: Sequence[Any]) -> bytes:
        return b"".join(orjson.dumps(row, option=orjson.OPT_APPEND_NEWLINE) for row in rows)

    def write(pieces: Iterable[bytes], file: IO[Any]) -> int:
        return FORMATS[shape].write(_Rows(pieces), file)

    return encode, write


class _Rows:
    """The rows of all pieces, as often as they are asked for."""

    def __init__(self, pieces: Iterable[bytes]) -> None:
        self._pieces = pieces

    def __iter__(self) -> Iterator[dict[str, Any]]:
        return (orjson.loads(line) for piece in self._pieces for line in piece.splitlines())


def _archive(target: Target) -> _Way:
    from swarm.outputs.warc import records_of, write_wacz, write_warc

    if target.shape == "wacz":
        return records_of, write_wacz
    packed = not target.place.endswith(".warc")
    return partial(records_of, packed=packed), partial(write_warc, packed=packed)
