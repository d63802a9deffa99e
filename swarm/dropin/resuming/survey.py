"""The program's own search of its working directory, for changes that none of the kernel's counters shows.

Compiled code can move, link or create a file without a write, and so can the program or its user. Such a file has no
known author, so a resumed run names it if it has gone, but repeats no call. The search also records the inodes of
directories, because their times no longer show a move once an entry has been added or removed.
"""

from __future__ import annotations

import math
import os
import posix  # a tracker may have wrapped the functions of os
import threading
import time
from collections.abc import Iterable, Sequence
from typing import Final

from swarm.dropin.resuming.journal import Journal
from swarm.dropin.resuming.records import Record, Started, Surveyed
from swarm.dropin.resuming.unnamed_outputs import OutputSearch

__all__: list[str] = []

_INTERVAL_S: Final = 1.0
#: Each search also checks all the files that have appeared, at about 2 µs each. This keeps that near 1 % of the time.
_INTERVAL_PER_FILE_S: Final = 0.0002


class Survey:
    """The searches of one run, and what those of the earlier runs have found.

    Args:
        journal: It must still have the earlier runs' records.
        directory: The working directory.
        pauses_ns: The pause before each run, including this one.
        is_resumed: The searches may take longer.

    Attributes:
        missing: For each earlier run, the files that appeared in it, and that were gone when this one opened a pool.
        replaced: For each earlier run, whether each of its directories has since been replaced between two runs.
    """

    def __init__(
        self, journal: Journal, directory: str, pauses_ns: Sequence[tuple[int, int]], *, is_resumed: bool
    ) -> None:
        runs = _group_by_run(journal.records)
        self.missing: Final = [_list_missing(records) for records in runs]
        self.replaced: Final = [
            _compare_inodes(records, os.fsencode(directory), pauses_ns[run + 1 :]) for run, records in enumerate(runs)
        ]
        self._journal: Final = journal
        self._directory: Final = directory
        self._lock: Final = threading.Lock()
        # Closing a file would release the program's locks on it, so none is read.
        self._search: Final = OutputSearch(is_resumed=is_resumed, digest=lambda *_: b"")
        self._since_ns = time.time_ns()
        self._searched_at = -math.inf
        self._commands_until_ns = 0
        #: What the journal has from this run.
        self._appeared: Final[set[bytes]] = set()
        self._inodes: Final[dict[bytes, int]] = {}

    def note_commands(self) -> None:
        """Also count the files written so far. A background job that ends before its command leaves no other trace."""
        self._commands_until_ns = time.time_ns()

    def note_result(self) -> None:
        """Search after a local result, in case the program is killed."""
        if time.monotonic() - self._searched_at > _INTERVAL_S + len(self._appeared) * _INTERVAL_PER_FILE_S:
            self._record()

    def finish(self) -> None:
        if math.isfinite(self._searched_at):
            self._record()

    def _record(self) -> None:
        if not (self._journal.is_recording and self._lock.acquire(blocking=False)):
            return
        try:
            since_ns, self._since_ns = self._since_ns, time.time_ns()
            found, _ = self._search.search(
                [self._directory], since_ns, has_surplus=False, written_until_ns=self._commands_until_ns
            )
            gone = [path for path in self._appeared if _is_missing(path)]
            appeared = list(found.keys() - self._appeared)
            inodes = dict(self._search.inodes.items() - self._inodes.items())
            if appeared or gone or inodes:
                self._journal.add(Surveyed(appeared, gone, inodes))
            self._appeared.symmetric_difference_update([*appeared, *gone])
            self._inodes.update(inodes)
        except OSError:  # the program has no free descriptor, and the next search covers this time too
            pass
        finally:
            self._searched_at = time.monotonic()
            self._lock.release()

    def list_lost(self, runs: Iterable[int]) -> set[bytes]:
        """Return the files that appeared in some earlier runs, and that this one has not created again."""
        return {path for run in runs for path in self.missing[run] if _is_missing(path)}


def _group_by_run(records: Iterable[Record]) -> list[list[Surveyed]]:
    runs: list[list[Surveyed]] = []
    for record in records:
        if isinstance(record, Started):
            runs.append([])
        elif isinstance(record, Surveyed):
            runs[-1].append(record)
    return runs


def _list_missing(records: Iterable[Surveyed]) -> list[bytes]:
    paths: set[bytes] = set()
    for record in records:
        paths.update(record.appeared)
        paths.difference_update(record.gone)
    return list(filter(_is_missing, paths))


def _is_missing(path: bytes) -> bool:
    return not posix.access(path, os.F_OK, follow_symlinks=False)


def _compare_inodes(records: Iterable[Surveyed], top: bytes, pauses_ns: Sequence[tuple[int, int]]) -> dict[bytes, bool]:
    replaced = {}
    for path, inode in {path: inode for record in records for path, inode in record.inodes.items()}.items():
        try:
            status = posix.stat(path)
        except OSError:
            continue
        if path == top and status.st_ino != inode:  # some file systems choose new inodes each time they are mounted
            return {}
        replaced[path] = status.st_ino != inode and any(start < status.st_ctime_ns < end for start, end in pauses_ns)
    return replaced
