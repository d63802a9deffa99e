"""The journal's records of the tasks that run on the program's own files: what they use, print and return."""

from __future__ import annotations

import _posixshmem  # type: ignore[import-not-found]
import contextlib
import functools
import math
import os
import resource
import sys
from collections.abc import Callable, Iterator, Sequence
from time import thread_time, time_ns
from typing import Final

from swarm.dropin.guest.budget import Budget
from swarm.dropin.guest.held_files import HeldFiles
from swarm.dropin.guest.local_recorder import LocalRecorder, is_user_path
from swarm.dropin.resuming.records import (
    Begun,
    Found,
    Identity,
    Opened,
    Record,
    Returned,
    TaskKey,
    Witnessed,
    observe,
    open_writer,
)
from swarm.dropin.resuming.unnamed_outputs import OutputSearch
from swarm.functions.file_events import READING, Operation
from swarm.functions.wrappers import watch_method
from swarm.process.open_files import has_unnamed_shared_memory
from swarm.process.platform import count_stored_bytes, count_written_bytes
from swarm.process.retention import LIMIT_VARIABLE, Allowance

__all__: list[str] = []

#: Without ``--resume``, recording may take this long, besides its share of the time in calls.
_FREE_S: Final = 0.1
#: Creating a semaphore writes this much. The import of joblib does that to test whether it can.
_SEMAPHORE_BYTES: Final = 32
#: The kernel's count of stored bytes includes the file system's own data, for a task and for each of its files.
_TASK_OVERHEAD_BYTES: Final = 1_000_000
_FILE_OVERHEAD_BYTES: Final = 32_768


class Witness:
    """The writer of this process's records.

    Args:
        journal: The path of the journal.
        started_ns: The start of the run.
        is_resumed: Record everything, however long that takes.
        is_remote: The calls run in place on another machine, whose worker relays their output. Everything is recorded,
            because the caller must look up each written file again.
        is_supervised: The supervisor reports their files, so no function needs a wrapper.

    Attributes:
        budget: Once it is spent, only appends are noted, and no further task can be reused.
        written: The files that the last task has written.
    """

    def __init__(
        self,
        journal: bytes,
        started_ns: int,
        is_resumed: bool = False,
        *,
        is_remote: bool = False,
        is_supervised: bool = False,
    ) -> None:
        self.budget: Final = Budget(math.inf if is_resumed or is_remote else _FREE_S)
        self.written: list[bytes] = []
        self._is_remote: Final = is_remote
        self._journal: Final = open_writer(journal)
        self.files: Final = LocalRecorder(self.budget, started_ns, self._journal.append, is_supervised=is_supervised)
        self._task: TaskKey | None = None
        self._allowance: Final = Allowance(os.fsdecode(journal))
        self._held: Final = HeldFiles(self.files, journal, started_ns)
        self._printing: Final = self.files.printing
        self._search: Final = OutputSearch(is_resumed=is_resumed)
        self._started_ns = 0
        self._has_counter: Final = not math.isnan(count_written_bytes())
        #: The kernel's counts before the task.
        self._mapped_bytes = 0.0
        self._stored_bytes = 0.0
        self._major_faults = 0
        self._module_count = 0
        self._shares_memory = not is_remote and has_unnamed_shared_memory()
        self.files.install(is_remote=is_remote)
        watch_method(_posixshmem, "shm_open", self._note_shared_memory)

    def start_task(self, task: TaskKey) -> None:
        started_at = thread_time()
        self._task = task
        self.files.start_task(task)
        if self._is_remote:
            self._journal.append(Begun(task))
        if not self.budget.is_spent:
            self._started_ns = time_ns()
            self._held.start_task()
            self._printing.start_task()
            self._module_count = len(sys.modules)
            self.files.writes.start_task()
            self._mapped_bytes = _count_mapped_bytes()
            self._stored_bytes = count_stored_bytes()
            self._major_faults = _count_major_faults()
            self.budget.spend(thread_time() - started_at)

    def end_task(self, values: bytes | None = None) -> None:
        """Save the task's record, and the pickle of its values if it can be reused."""
        started_at = thread_time()
        task = self._task
        if task is None:
            return
        self._task = None
        written = self.files.end_task()
        self.written = list(written)
        read = self.files.observations
        is_abandoned = self.budget.is_spent
        found: Found = {}
        has_found_all = True
        surplus_bytes = 0.0
        objection = None
        try:
            if not is_abandoned:
                surplus_bytes = self._count_surplus(written)
                objection = self._find_objection(written, values or b"", has_surplus=bool(surplus_bytes))
            if not (is_abandoned or objection):
                searched_at = thread_time()
                found, has_found_all = self._find_unnamed(written, has_surplus=bool(surplus_bytes))
                started_at += thread_time() - searched_at  # the search has its own limit
        except OSError as exc:
            objection = f"their files could not be examined ({exc.strerror})"
        if not (self._has_counter or self.files.has_commands):  # macOS has only the search
            surplus_bytes = 0
        output = None
        if not (is_abandoned or objection):
            output = {} if self._is_remote else self._printing.output
        records: list[Record] = [
            Witnessed(
                task,
                read.lasting,
                written,
                output,
                is_abandoned,
                read.own,
                self._held.tails,
                objection,
                found,
                has_found_all,
                self._held.list_databases(written),
                surplus_bytes,
                self._list_uncounted_appends(written),
                self.files.writes.has_background_job,
            )
        ]
        if values is not None and output is not None:
            records.insert(0, Returned(task, values))
        if self._journal.append(*records):
            read.lasting = []
        read.own = {}
        self.files.initial_sizes.clear()
        self.budget.spend(thread_time() - started_at)

    def start_call(self, index: int, call: Sequence[object]) -> None:
        """Begin the record of a call, given its function and arguments."""
        self.files.start_call(index, call)
        if self._task is not None:
            self._printing.select_call(index)

    def end_call(self) -> None:
        if self._task is not None:
            self._printing.select_call(None)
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

    def _find_objection(self, written: dict[bytes, Identity], values: bytes, *, has_surplus: bool) -> str | None:
        """Complete a task's outputs, and return the reason why it cannot be reused, if there is one."""
        if objection := self._held.end_task(written, has_surplus=has_surplus):
            return objection
        if self._shares_memory:
            return "their process could write to shared memory"
        if self._is_remote:
            return None  # the root has its values and its output
        if not self._allowance.has_room(len(values) + self._printing.size_bytes):
            return f"the journals had reached their limit; see {LIMIT_VARIABLE}"
        return self._printing.find_objection(has_surplus=has_surplus)

    def _find_unnamed(self, written: dict[bytes, Identity], *, has_surplus: bool) -> tuple[Found, bool]:
        if self.files.is_supervised:
            return {}, True
        # A little mapped data looks like the file system's overhead, but mapping a new file also causes a major fault.
        if _count_major_faults() > self._major_faults and count_stored_bytes() > self._stored_bytes:
            has_surplus = True
        if not (has_surplus or self.files.has_commands):
            return {}, True
        return self._search.search(self.files.list_directories(written), self._started_ns, has_surplus=has_surplus)

    def _count_surplus(self, written: dict[bytes, Identity]) -> float:
        if self.files.is_supervised:
            return 0
        sizes = [*(version.size_bytes for version in written.values()), *self.files.initial_sizes.values()]
        limit_bytes = sum(sizes) + len(sizes) * _FILE_OVERHEAD_BYTES + _TASK_OVERHEAD_BYTES
        if _count_mapped_bytes() - self._mapped_bytes > limit_bytes:
            return math.nan
        surplus_bytes = self.files.count_surplus(written)
        if surplus_bytes == _SEMAPHORE_BYTES and len(sys.modules) > self._module_count:
            return 0
        return surplus_bytes

    def _list_uncounted_appends(self, written: dict[bytes, Identity]) -> dict[bytes, int]:
        sizes = self.files.initial_sizes
        counted = self.files.writes.by_inode
        return {path: sizes[path] for path in sizes.keys() & written if written[path].inode not in counted}

    def _note_shared_memory(self, *_args: object, **_options: object) -> None:
        self._shares_memory = True


def _count_mapped_bytes() -> float:
    """Return roughly how much has reached a disk without a write, as through ``mmap``."""
    return count_stored_bytes() - count_written_bytes()


def _count_major_faults() -> int:
    return sum(resource.getrusage(who).ru_majflt for who in (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))


@functools.cache
def get_witness(journal: bytes, started_ns: int, is_resumed: bool, **options: bool) -> Witness:
    return Witness(journal, started_ns, is_resumed, **options)


def announce_use(journal: bytes, task: TaskKey | None, operation: Operation, file: str) -> Identity | None:
    """Return the version of an input, or record an output before its call can be lost. The supervisor runs this."""
    path = os.fsencode(file)
    if operation in READING:
        return observe("directory" if operation is Operation.LIST else "file", path, math.inf)
    if task is not None and is_user_path(file):
        open_writer(journal).append(Opened(task, path, operation is Operation.APPEND))
    return None


def run_witnessed(witness: tuple[bytes, int, bool], initializer: Callable[..., object], *args: object) -> None:
    with get_witness(*witness).watch_call(0, args):
        initializer(*args)
