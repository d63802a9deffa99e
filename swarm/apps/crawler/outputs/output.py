"""Resumable outputs that collect a job's rows while it runs.

Rows are spooled, and nothing that an earlier run wrote changes before ``finish``. Only a table without rows of other
runs is written to at once. After an interruption, ``known`` lists the tasks that need not be read again.
"""

from __future__ import annotations

import contextlib
import io
import os
from collections.abc import Callable, Iterable, Iterator, Sequence, Set
from functools import partial
from typing import IO, TYPE_CHECKING, Any, Protocol

import attrs
import orjson

from swarm.apps.crawler.outputs.destination import Destination
from swarm.apps.crawler.outputs.formats import FORMATS
from swarm.apps.crawler.outputs.incomplete import check_rows, describe_kept_output
from swarm.apps.crawler.outputs.markdown.documents import is_document
from swarm.apps.crawler.outputs.spool import Spool, spool_directory
from swarm.apps.crawler.outputs.target import ARCHIVE_FORMATS, DATABASES, MARKDOWN_FILE, MARKDOWN_FOLDER, Target
from swarm.errors import SwarmError
from swarm.model import TaskId
from swarm.system.files.outfile import translate_write_errors

if TYPE_CHECKING:
    from swarm.apps.crawler.outputs.database import Table


class Output(Protocol):
    """A destination for a job's rows or pages."""

    #: The tasks that an interrupted command already added.
    known: Set[TaskId]

    @property
    def has_previous(self) -> bool:
        """True if ``finish`` may replace existing data."""

    def add(
        self,
        task: TaskId,
        found: Sequence[Any],
        *,
        is_final: bool = True,
        emptied: Sequence[str] = (),
        position: int = 0,
    ) -> None:
        """Add a task's rows or pages.

        Args:
            task: the task's ID.
            found: its rows or pages.
            is_final: the task need not be read again after an interruption.
            emptied: URLs that were read successfully and have no rows.
            position: the task's ``Result.position``, by which a file's rows are ordered.
        """

    def flush(self) -> None:
        """Persist the added rows so that they survive a crash."""

    def identify(self) -> str | None:
        """Return a value that changes when the stored data is replaced, or None if that data cannot be read."""

    def finish(self, *, may_shrink: bool = True) -> int:
        """Complete the output and return the number of rows or pages.

        Raises:
            BadRun: ``may_shrink`` is false, and existing data would be replaced with less.
        """


@contextlib.contextmanager
def open_output(target: Target, run: str, *, selection: str = "", force: bool = False) -> Iterator[Output]:
    """Open an output. ``run`` identifies the job and its options; reopening the same run resumes it.

    Unless ``force`` is set, a folder refuses to delete pages that were written with another ``selection``.
    """
    if target.format in DATABASES:
        from swarm.apps.crawler.outputs.database import open_table

        with open_table(target, run) as table:
            if table.has_previous:
                with contextlib.closing(_StagedTable(target, run, table)) as staged:
                    yield staged
            else:
                yield table
        return
    file = _Folder(target, run, selection, force=force) if target.format == MARKDOWN_FOLDER else _File(target, run)
    with contextlib.closing(file):
        yield file


class _StagedTable:
    """A table with rows of other runs, which is updated only once this run is known to be good."""

    has_previous = True

    def __init__(self, target: Target, run: str, table: Table) -> None:
        self._target, self._name, self._table = target, target.name, table
        self._spool = Spool(spool_directory(os.environ), (run, target.name, target.table))
        self.known = table.known | self._spool.known
        self.identify = table.identify

    def add(
        self,
        task: TaskId,
        found: Sequence[Any],
        *,
        is_final: bool = True,
        emptied: Sequence[str] = (),
        position: int = 0,
    ) -> None:
        with translate_write_errors(self._name):
            self._spool.add(task, orjson.dumps([task, found, emptied]), is_final=is_final, position=position)

    def flush(self) -> None:
        with translate_write_errors(self._name):
            self._spool.flush()

    def finish(self, *, may_shrink: bool = True) -> int:
        self.flush()
        if not may_shrink:
            before = 0
            for _, rows, emptied in map(orjson.loads, self._spool):
                before += self._table.count_at({*emptied, *filter(None, (row.get("_url") for row in rows))})
            check_rows(self._target, before, (row for _, rows, _ in map(orjson.loads, self._spool) for row in rows))
        for task, rows, emptied in map(orjson.loads, self._spool):
            self._table.add(task, rows, emptied=emptied)
        written = self._table.finish()
        self._spool.delete()
        return written

    def close(self) -> None:
        self._spool.close()


class _File:
    """A file, or an object in a bucket."""

    def __init__(self, target: Target, run: str) -> None:
        self._target = target
        self._encode, self._write = (
            _archive_codec(target) if target.format in ARCHIVE_FORMATS else _row_codec(target.format)
        )
        self._destination = Destination(target)
        self.identify = self._destination.identify
        location = target.location if target.is_object else os.path.realpath(target.location)
        self._directory = spool_directory(os.environ)
        self._spool = Spool(self._directory, (run, location, target.format))
        self.known = self._spool.known
        self._encoding = None if target.format in ARCHIVE_FORMATS else FORMATS[target.format].encoding

    @property
    def has_previous(self) -> bool:
        size_bytes = self._destination.read_size()
        return size_bytes is None or size_bytes > self._measure_empty()

    def _measure_empty(self) -> int:
        """Return the size of a file without rows, which may still have a header."""
        if self._target.format in ARCHIVE_FORMATS:
            return 0
        buffer = io.BytesIO()
        with buffer if self._encoding is None else io.TextIOWrapper(buffer, self._encoding, newline="") as file:
            self._write((), file)
            return file.tell()

    def add(
        self,
        task: TaskId,
        found: Sequence[Any],
        *,
        is_final: bool = True,
        emptied: Sequence[str] = (),
        position: int = 0,
    ) -> None:
        with self._discard_on_error():
            self._spool.add(task, self._encode(found), is_final=is_final, position=position)

    def flush(self) -> None:
        with self._discard_on_error():
            self._spool.flush()

    def finish(self, *, may_shrink: bool = True) -> int:
        self.flush()
        written = self._replace(_Rows(self._spool), may_shrink=may_shrink)
        self._spool.delete()
        return written

    def _replace(self, rows: Iterable[dict[str, Any]], *, may_shrink: bool) -> int:
        with self._destination.open(self._encoding) as file:
            written = self._write(self._spool, file)
            if not may_shrink:
                self._destination.check_size(file, rows)
        return written

    def close(self) -> None:
        self._spool.close()

    @contextlib.contextmanager
    def _discard_on_error(self) -> Iterator[None]:
        """Delete the spool if a write fails, to free the disk space."""
        try:
            hint = f"its temporary data in {self._directory} was removed; set XDG_STATE_HOME to use another directory"
            with translate_write_errors(self._target.name, hint=hint):
                yield
        except SwarmError:
            self._spool.delete()
            raise


class _Folder(_File):
    """A folder of Markdown files. Its rows are spooled like those of a single file."""

    def __init__(self, target: Target, run: str, selection: str, *, force: bool) -> None:
        from swarm.apps.crawler.outputs.markdown.folder import Folder

        self._folder, self._force = Folder(target.location, selection), force
        super().__init__(attrs.evolve(target, format=MARKDOWN_FILE), run)
        self.identify = self._folder.identify

    @property
    def has_previous(self) -> bool:
        return bool(self._folder.list_pages())

    def _replace(self, rows: Iterable[dict[str, Any]], *, may_shrink: bool) -> int:
        if not may_shrink:
            check_rows(self._target, len(self._folder.list_pages()), filter(is_document, rows))
            if lost := self._folder.list_lost_urls(rows):
                raise describe_kept_output(self._target.name, f"it would delete the page of {lost[0]}")
        if not self._force:
            self._folder.check_selection(rows)
        return self._folder.write(rows)


#: One function that encodes a task's spool entry, and one that writes the final file from all entries.
_Codec = tuple[Callable[[Sequence[Any]], bytes], Callable[[Iterable[bytes], IO[Any]], int]]


def _row_codec(output_format: str) -> _Codec:
    def encode(rows: Sequence[Any]) -> bytes:
        return b"".join(orjson.dumps(row, option=orjson.OPT_APPEND_NEWLINE) for row in rows)

    def write(entries: Iterable[bytes], file: IO[Any]) -> int:
        return FORMATS[output_format].write(_Rows(entries), file)

    return encode, write


class _Rows:
    """The rows of a spool, which can be iterated repeatedly."""

    def __init__(self, entries: Iterable[bytes]) -> None:
        self._entries = entries

    def __iter__(self) -> Iterator[dict[str, Any]]:
        return (orjson.loads(line) for entry in self._entries for line in entry.splitlines())


def _archive_codec(target: Target) -> _Codec:
    from swarm.apps.crawler.outputs.warc import records_of, write_wacz, write_warc

    if target.format == "wacz":
        return records_of, write_wacz
    packed = not target.location.endswith(".warc")
    return partial(records_of, packed=packed), partial(write_warc, packed=packed)
