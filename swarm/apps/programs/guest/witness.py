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
from time import thread_time
from typing import Final

from msgspec.structs import replace

from swarm.apps.functions.file_events import READING, Operation
from swarm.apps.functions.wrappers import watch_method
from swarm.apps.programs.forks import count_without_keepers, is_keeper
from swarm.apps.programs.guest.budget import Budget
from swarm.apps.programs.guest.held_files import HeldFiles
from swarm.apps.programs.guest.local_recorder import LocalRecorder, is_user_path
from swarm.apps.programs.resuming.records import (
    Begun,
    Identity,
    Opened,
    Record,
    Returned,
    TaskKey,
    Witnessed,
    observe,
    open_writer,
)
from swarm.system.platform.files import read_fields
from swarm.system.process.descendants import Descendants
from swarm.system.process.open_files import has_unnamed_shared_memory
from swarm.system.process.retention import LIMIT_VARIABLE, Allowance

#: Without ``--resume``, recording may take this long, besides its share of the time in calls.
_FREE_S: Final = 0.1
#: Creating a semaphore writes this much. The import of joblib does that to test whether it can.
_SEMAPHORE_BYTES: Final = 32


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
        is_opaque: ``Witnessed.is_opaque`` for that task.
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
        self.is_opaque = False
        self._is_remote: Final = is_remote
        self._journal: Final = open_writer(journal)
        self.files: Final = LocalRecorder(self.budget, started_ns, self._journal.append, is_supervised=is_supervised)
        self._task: TaskKey | None = None
        self._allowance: Final = Allowance(os.fsdecode(journal))
        self._held: Final = HeldFiles(self.files, journal, started_ns)
        self._printing: Final = self.files.printing
        self._descendants: Final = None if is_supervised else Descendants(is_ignored=_writes_no_files)
        #: The kernel's counts before the task.
        self._written_bytes = 0.0
        self._usage = resource.getrusage(resource.RUSAGE_SELF)
        self._has_background_job = False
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
            self._held.start_task()
            self._printing.start_task()
            self._module_count = len(sys.modules)
            self._written_bytes = self._count_written()
            self._usage = resource.getrusage(resource.RUSAGE_SELF)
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
        objection = None
        # A job that an earlier task has left may have worked for this one.
        had_background_job = self._has_background_job
        try:
            if not is_abandoned:
                self._has_background_job = self._descendants is not None and self._descendants.are_running()
                objection = self._find_objection(written, values or b"")
        except OSError as exc:
            objection = f"their files could not be examined ({exc.strerror})"
        output = None
        if not (is_abandoned or objection):
            output = {} if self._is_remote else self._printing.output
        record = Witnessed(
            task,
            read.lasting,
            written,
            output,
            is_abandoned,
            read.own,
            self._held.tails,
            objection,
            databases=self._held.list_databases(written),
            has_background_job=had_background_job or self._has_background_job,
        )
        if output is not None and not self.files.is_supervised:
            record = self._add_untraced_writes(record)
        self.is_opaque = record.is_opaque
        records: list[Record] = [record]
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

    def _find_objection(self, written: dict[bytes, Identity], values: bytes) -> str | None:
        """Complete a task's outputs, and return the reason why it cannot be reused, if there is one."""
        has_surplus = not self.files.is_supervised and self._count_surplus(written) != 0
        if objection := self._held.end_task(written, has_surplus=has_surplus):
            return objection
        if self._shares_memory:
            return "their process could write to shared memory"
        if self._is_remote:
            return None  # the root has its values and its output
        if not self._allowance.has_room(len(values) + self._printing.size_bytes):
            return f"the journals had reached their limit; see {LIMIT_VARIABLE}"
        return self._printing.find_objection(has_surplus=has_surplus)

    def _add_untraced_writes(self, record: Witnessed) -> Witnessed:
        """Complete a record with what the kernel's counts say about outputs that the task has not named."""
        surplus_bytes = self._count_surplus(record.written)
        usage = resource.getrusage(resource.RUSAGE_SELF)
        # Mapping a new file needs no write, but causes a major fault.
        has_mapped = usage.ru_majflt > self._usage.ru_majflt and usage.ru_oublock > self._usage.ru_oublock
        is_unlisted = self._is_remote and surplus_bytes != 0  # the program cannot list another machine's outputs
        # SQLite writes its journal too, and other processes may append to the same files. NaN is neither.
        sizes = self.files.initial_sizes
        has_grown = any(one.size_bytes > sizes.get(path, math.inf) for path, one in record.written.items())
        is_untraced = (surplus_bytes > 0 and not record.databases) or (surplus_bytes < 0 and not has_grown)
        return replace(
            record,
            surplus_bytes=math.nan if is_unlisted or record.has_background_job else 0,
            is_opaque=self.files.has_commands or surplus_bytes != 0 or has_mapped,
            is_explained=not (self.files.has_commands or is_untraced or has_mapped),
            has_untraced_reads=self.files.reads.is_untraced,
        )

    def _count_surplus(self, written: dict[bytes, Identity]) -> float:
        """Return how much more the task has written than it has printed and its outputs hold, or NaN on macOS."""
        surplus_bytes = self._count_written() - self._written_bytes - self._printing.written_bytes
        if surplus_bytes:
            surplus_bytes -= self.files.measure_outputs(written)
        if surplus_bytes == _SEMAPHORE_BYTES and len(sys.modules) > self._module_count:
            return 0
        return surplus_bytes

    def _count_written(self) -> float:
        return count_without_keepers() - self._journal.written_bytes

    def _note_shared_memory(self, *_args: object, **_options: object) -> None:
        self._shares_memory = True


def _writes_no_files(pid: int) -> bool:
    """Return whether a process is a keeper, or the resource tracker that creating a lock can start."""
    return is_keeper(pid) or b"multiprocessing.resource_tracker" in b"".join(read_fields(f"/proc/{pid}/cmdline"))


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
