"""The journal's records of the tasks that run on the program's own files: what they use, print and return."""

from __future__ import annotations

import _posixshmem  # type: ignore[import-not-found]
import contextlib
import functools
import math
import os
import sys
from collections.abc import Callable, Iterator, Sequence
from time import thread_time, time_ns
from typing import Final

from swarm.dropin.guest.budget import Budget
from swarm.dropin.guest.held_files import HeldFiles
from swarm.dropin.guest.local_recorder import LocalRecorder
from swarm.dropin.guest.unnamed_outputs import NonFileWrites, OutputSearch
from swarm.dropin.resuming.records import (
    NOT_A_FILE,
    Begun,
    Found,
    Identity,
    JournalWriter,
    Record,
    Returned,
    TaskKey,
    Witnessed,
    identify,
)
from swarm.functions.wrappers import watch_method
from swarm.process.open_files import has_open_sink, has_unnamed_shared_memory
from swarm.process.platform import count_stored_bytes, count_written_bytes
from swarm.process.retention import LIMIT_VARIABLE, Allowance

__all__: list[str] = []

#: Without ``--resume``, recording may take this long, besides its share of the time in calls.
_FREE_S: Final = 0.1
#: The same for the search for unnamed outputs, without and with that option.
_FREE_SEARCH_S: Final = 0.05
_FREE_RESUMED_SEARCH_S: Final = 1.0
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

    Attributes:
        budget: Once it is spent, only appends are noted, and no further task can be reused.
        written: The files that the last task has written.
    """

    def __init__(self, journal: bytes, started_ns: int, is_resumed: bool = False, *, is_remote: bool = False) -> None:
        self.budget: Final = Budget(math.inf if is_resumed or is_remote else _FREE_S)
        self.written: list[bytes] = []
        self._is_remote: Final = is_remote
        self._journal: Final = JournalWriter(journal)
        self.files: Final = LocalRecorder(self.budget, started_ns, self._journal.append)
        self._task: TaskKey | None = None
        self._allowance: Final = Allowance(os.fsdecode(journal))
        self._held: Final = HeldFiles(self.files, journal, started_ns)
        self._printing: Final = self.files.printing
        self._non_file_writes: Final = NonFileWrites()
        self._search: Final = OutputSearch(_FREE_RESUMED_SEARCH_S if is_resumed else _FREE_SEARCH_S)
        self._started_ns = 0
        #: The results of ``_count_writes`` before the task.
        self._process_bytes = 0.0
        self._thread_bytes = 0.0
        self._stored_bytes = 0.0
        self._module_count = 0
        self._is_accounted = False
        self._shares_memory = not is_remote and has_unnamed_shared_memory()
        self.files.install(is_remote=is_remote)
        self._non_file_writes.install()
        watch_method(_posixshmem, "shm_open", self._note_shared_memory)
        if not is_remote:
            self._printing.install()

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
            self._process_bytes = self._count_writes()
            self._thread_bytes = self._count_writes(only_main_thread=True)
            self._stored_bytes = count_stored_bytes()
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
        try:
            objection = None if is_abandoned else self._find_objection(written, values or b"")
            if not (is_abandoned or objection or self._is_accounted):
                has_stored = self._has_stored_elsewhere(written)
                searched_at = thread_time()
                found, has_found_all = self._search.search(self.files.list_directories(written), self._started_ns)
                started_at += thread_time() - searched_at  # the search has its own limit
                if has_stored and not found:  # a mere pipeline stores nothing
                    objection = "they wrote files that could not be found; pass their directory as an argument"
        except OSError as exc:
            objection = f"their files could not be examined ({exc.strerror})"
        output = None if is_abandoned or objection else self._printing.output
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

    def _find_objection(self, written: dict[bytes, Identity], values: bytes) -> str | None:
        """Complete a task's outputs, and return the reason why it cannot be reused, if there is one."""
        # The size of a file to which several processes append says nothing about this one.
        sizes = [max(0, one.size_bytes) for path, one in written.items() if path not in self.files.appended]
        process_bytes = self._count_writes() - self._process_bytes
        has_other_writes = process_bytes not in (0, sum(sizes))
        if objection := self._held.end_task(written, has_other_writes=has_other_writes):
            return objection
        if self._shares_memory:
            return "their process could write to shared memory"
        file_bytes = self._measure_growth(written) if has_other_writes else process_bytes
        self._is_accounted = process_bytes == file_bytes
        if process_bytes < file_bytes:  # other processes may have appended to the same files
            self._is_accounted = not self._may_explain_more(written)
        if self._is_remote:
            self._is_accounted |= self.files.is_supervised
            return None  # the root has its values and its output
        if not self._allowance.has_room(len(values) + self._printing.size_bytes):
            return f"the journals had reached their limit; see {LIMIT_VARIABLE}"
        if objection := self._printing.find_objection(sizes, has_other_writes=has_other_writes):
            return objection
        if has_other_writes and self._has_surplus(file_bytes) and not self._may_explain_more(written):
            return "compiled code wrote unrecorded output; if that is a file, pass its path as an argument"
        return None

    def _count_writes(self, *, only_main_thread: bool = False) -> float:
        """Return the kernel's count of written bytes, without the records, messages and printed text."""
        known_bytes = self._journal.written_bytes + self._printing.size_bytes + self._non_file_writes.sent_bytes
        if not only_main_thread:
            known_bytes += self._non_file_writes.captured_bytes
        return count_written_bytes(only_main_thread=only_main_thread) - known_bytes

    def _has_stored_elsewhere(self, written: dict[bytes, Identity]) -> bool:
        """Return whether a task has written to a disk, although its only known outputs are unchanged logs."""
        if written.keys() - self.files.initial_sizes.keys():  # even a removed file leaves pages in the count
            return False
        return count_stored_bytes() > self._stored_bytes and not self._measure_growth(written)

    def _has_surplus(self, file_bytes: float) -> bool:
        """Return whether the calls' own thread has written more than their files have grown."""
        surplus_bytes = self._count_writes(only_main_thread=True) - self._thread_bytes - file_bytes
        if surplus_bytes == _SEMAPHORE_BYTES and len(sys.modules) > self._module_count:
            return False
        return surplus_bytes > 0

    def _measure_growth(self, written: dict[bytes, Identity]) -> int:
        sizes = dict.fromkeys(written, 0) | self.files.initial_sizes
        return sum(max(0, identify(path, math.inf).size_bytes - size) for path, size in sizes.items())

    def _may_explain_more(self, written: dict[bytes, Identity]) -> bool:
        """Return whether a task's known effects can take more writes than the growth of its files shows."""
        may_rewrite = any(one != NOT_A_FILE and path not in self.files.initial_sizes for path, one in written.items())
        return may_rewrite or self.files.has_unmeasured_writes or has_open_sink()

    def _note_shared_memory(self, *_args: object, **_options: object) -> None:
        self._shares_memory = True


@functools.cache
def get_witness(journal: bytes, started_ns: int, is_resumed: bool, *, is_remote: bool = False) -> Witness:
    return Witness(journal, started_ns, is_resumed, is_remote=is_remote)


def run_witnessed(witness: tuple[bytes, int, bool], initializer: Callable[..., object], *args: object) -> None:
    with get_witness(*witness).watch_call(0, args):
        initializer(*args)
