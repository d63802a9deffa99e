"""The journal's records of the tasks that run on the program's own files: what they use, print and return."""

from __future__ import annotations

import contextlib
import functools
import math
import os
import sys
from collections.abc import Callable, Iterator, Sequence
from time import monotonic
from typing import Any, Final

from swarm.dropin.guest.budget import EVENT_S, Budget
from swarm.dropin.guest.local_recorder import LocalRecorder
from swarm.dropin.resuming.records import Begun, Record, Returned, TaskKey, Witnessed, append_record

__all__: list[str] = []

#: Without ``--resume``, recording may take this long, besides its share of the time in calls.
_FREE_S: Final = 0.1
#: An estimate, because this is too short to measure.
_WRITE_S: Final = 0.4e-6
_MAX_OUTPUT_BYTES: Final = 16_000_000
#: Printed text is joined when it has about this size. Each piece also has a header.
_BATCH_BYTES: Final = 100_000
_PIECE_BYTES: Final = 50
_MAX_DISK_SHARE: Final = 0.1
_DISK_CHECK_BYTES: Final = 1_000_000


class Witness:
    """The writer of this process's records.

    Args:
        journal: The path of the journal.
        started_ns: The start of the run.
        is_resumed: Record everything, however long that takes.
        is_remote: The calls run in place on another machine, whose worker relays their output.

    Attributes:
        budget: Once it is spent, only appends are noted, and no further task can be reused.
        written: The files that the last task has written.
    """

    def __init__(self, journal: bytes, started_ns: int, is_resumed: bool = False, *, is_remote: bool = False) -> None:
        self.budget: Final = Budget(math.inf if is_resumed else _FREE_S)
        self.written: list[bytes] = []
        self._is_remote: Final = is_remote
        self._journal: Final = _JournalWriter(journal)
        self.files: Final = LocalRecorder(self.budget, started_ns, self._journal.append)
        self._task: TaskKey | None = None
        self._index: int | None = None
        self._output: dict[int, list[tuple[str, Any]]] = {}
        self._output_bytes = 0
        #: The latest pieces of text, which all went to ``_stream``.
        self._texts: Final[list[str]] = []
        self._stream = "stdout"
        self._batch_bytes = 0
        self.files.install(is_remote=is_remote)
        for name in () if is_remote else ("stdout", "stderr"):
            with contextlib.suppress(AttributeError):
                stream = getattr(sys, name)
                write = stream.write
                stream.write = self._wrap_write(name, write)
                self.budget.on_spent.append(functools.partial(setattr, stream, "write", write))

    def start_task(self, task: TaskKey) -> None:
        self._task = task
        self.files.start_task(task)
        if self._is_remote:
            self._journal.append(Begun(task))

    def end_task(self, values: bytes | None = None) -> None:
        """Save the task's record, and the pickle of its values unless the disk is too full for that."""
        started_at = monotonic()
        task = self._task
        if task is None:
            return
        self._task = None
        written = self.files.end_task()
        self.written = list(written)
        read = self.files.observations
        is_complete = not self.budget.is_spent and self._output_bytes <= _MAX_OUTPUT_BYTES
        output = self._output if is_complete else None
        records: list[Record] = [Witnessed(task, read.lasting, written, output, self.budget.is_spent, read.own)]
        if values is not None and is_complete and self._journal.has_room(len(values)):
            records.insert(0, Returned(task, values))
        if self._journal.append(*records):
            read.lasting = []
        read.own = {}
        self._output = {}
        self._output_bytes = 0
        self.budget.spend(monotonic() - started_at)

    def start_call(self, index: int, call: Sequence[object]) -> None:
        """Begin the record of a call, given its function and arguments."""
        self.files.start_call(index, call)
        self._index = index

    def end_call(self) -> None:
        if self._texts:
            self._collect_output()
        self._index = None
        self.files.end_call()

    @contextlib.contextmanager
    def watch_task(self, task: TaskKey) -> Iterator[None]:
        self.start_task(task)
        try:
            yield
        finally:
            self.end_task()

    @contextlib.contextmanager
    def watch_call(self, index: int, call: Sequence[object]) -> Iterator[None]:
        self.start_call(index, call)
        try:
            yield
        finally:
            self.end_call()

    def _wrap_write(self, stream: str, write: Callable[[str], int]) -> Callable[[str], int]:
        texts = self._texts

        def write_and_record(text: str) -> int:
            count = write(text)
            if self._index is not None and self._task is not None and not self.budget.is_spent:
                if self._stream is not stream or self._batch_bytes > _BATCH_BYTES:
                    self._collect_output()
                    self._stream = stream
                texts.append(text)
                self._batch_bytes += len(text) + _PIECE_BYTES
            return count

        return write_and_record

    def _collect_output(self) -> None:
        texts = self._texts[:]
        del self._texts[: len(texts)]  # another thread may be printing
        self._batch_bytes = 0
        data = "".join(texts).encode(errors="surrogatepass")
        self._output_bytes += len(data)
        if data and self._index is not None and self._output_bytes <= _MAX_OUTPUT_BYTES:
            pieces = self._output.setdefault(self._index, [])
            if not pieces or pieces[-1][0] != self._stream:
                pieces.append((self._stream, bytearray()))
            pieces[-1][1].extend(data)
        self.budget.spend(len(texts) * _WRITE_S + EVENT_S)


class _JournalWriter:
    """A process's connection to the program's journal."""

    def __init__(self, path: bytes) -> None:
        self._path: Final = path
        self._descriptor = -1
        self._status: os.stat_result | None = None
        self._unchecked_bytes = _DISK_CHECK_BYTES

    def has_room(self, size_bytes: int) -> bool:
        """Return whether the journal can grow without taking too much of the disk's free space."""
        self._unchecked_bytes += size_bytes
        if self._unchecked_bytes < _DISK_CHECK_BYTES:
            return True
        with contextlib.suppress(OSError):
            disk = os.statvfs(self._path)
            if os.path.getsize(self._path) + size_bytes < disk.f_bavail * disk.f_frsize * _MAX_DISK_SHARE:
                self._unchecked_bytes = 0
                return True
        return False

    def append(self, *records: Record | Begun) -> bool:
        try:
            if not self._is_open():
                self._descriptor = os.open(self._path, os.O_WRONLY | os.O_APPEND)
                self._status = os.fstat(self._descriptor)
            append_record(self._descriptor, *records)
        except OSError:  # a task without its record is not reused
            return False
        return True

    def _is_open(self) -> bool:
        """Return whether the descriptor is still the journal's. A call may have closed it, and opened another file."""
        try:
            return self._status is not None and os.path.samestat(self._status, os.fstat(self._descriptor))
        except OSError:
            return False


@functools.cache
def get_witness(journal: bytes, started_ns: int, is_resumed: bool, *, is_remote: bool = False) -> Witness:
    return Witness(journal, started_ns, is_resumed, is_remote=is_remote)


def run_witnessed(witness: tuple[bytes, int, bool], initializer: Callable[..., object], *args: object) -> None:
    with get_witness(*witness).watch_call(0, args):
        initializer(*args)
