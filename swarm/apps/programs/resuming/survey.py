"""The program's listing of the files that change while local calls run.

A command or compiled code can write a file without naming it. Only this listing finds such a file, and it cannot tell
which call has written it. It covers the working directory, the directories in the command line, and ``--files``.

It also records the inodes of directories, whose times no longer show a move once an entry has been added or removed.
"""

from __future__ import annotations

import contextlib
import math
import os
import posix  # a tracker may have wrapped the functions of os
import sys
import threading
import time
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from msgspec.structs import astuple

from swarm.apps.functions.privacy.listing import Listing
from swarm.apps.programs.files.tracking import LOCK, Tracker
from swarm.apps.programs.resuming.contents import MAX_TIME_SHARE
from swarm.apps.programs.resuming.journal import Journal
from swarm.apps.programs.resuming.records import ANY_FILE, Identity, Record, Started, Surveyed, identify
from swarm.apps.programs.resuming.unseen import FILE_CLOCK_NS, iter_changed
from swarm.content.layout import find_root
from swarm.errors import ConfigurationError
from swarm.system.process.open_files import list_writable_files

_INTERVAL_S: Final = 1.0
#: The listings may take this long besides their share of the run, and longer if calls may have unnamed outputs.
_FREE_S: Final = 0.05
_FREE_FOR_OUTPUTS_S: Final = 1.0
#: Other programs change these all the time.
_BUSY_DIRECTORIES: Final = frozenset({"/", "/tmp"})  # noqa: S108 -- it is only compared


class Survey:
    """The listings of one run, and what those of the earlier runs have found.

    Args:
        journal: It must still have the earlier runs' records.
        directory: The working directory.
        pauses_ns: The pause before each run, including this one.
        has_author: Returns whether the program or a worker's call has written a shared file.

    Attributes:
        missing: For each earlier run, the files that appeared in it, and that were gone when this one opened a pool.
        replaced: For each earlier run, whether each of its directories has since been replaced between two runs.
    """

    def __init__(
        self,
        journal: Journal,
        directory: str,
        pauses_ns: Sequence[tuple[int, int]],
        has_author: Callable[[bytes], bool],
    ) -> None:
        runs = _group_by_run(journal.records)
        self.missing: Final = [_list_missing(records) for records in runs]
        self.replaced: Final = [
            _compare_inodes(records, os.fsencode(directory), pauses_ns[run + 1 :]) for run, records in enumerate(runs)
        ]
        self._journal: Final = journal
        self._directory: Final = directory
        self._has_author: Final = has_author
        self._trackers: Final[dict[tuple[str, ...], Tracker]] = {}
        self._lock: Final = threading.Lock()
        self._created_at: Final = time.monotonic()
        self._listed_at = -math.inf
        self._spent_s = 0.0
        self._took_s = 0.0
        self._expects_outputs = False
        #: The period in which calls have run, and that no complete listing has covered.
        self._since_ns = sys.maxsize
        self._until_ns = 0
        #: The start of the oldest task that is still running. A file that has changed since may be incomplete.
        self._running_since_ns = sys.maxsize
        #: What the journal has from this run.
        self._appeared: Final[set[bytes]] = set()
        self._inodes: Final[dict[bytes, int]] = {}

    def watch(self, tracker: Tracker) -> None:
        """Also list the paths of a pool's ``--files``. The caller holds the files' lock."""
        if tracker.layout.writable:
            self._trackers[tracker.layout.writable] = tracker
            self._expects_outputs = True

    def note_result(self, sent_ns: int, running_since_ns: int, *, is_opaque: bool) -> None:
        """List the files now and then, in case of a kill, and before the program can change the last call's outputs.

        Args:
            sent_ns: The start of the task.
            running_since_ns: That of the oldest other one that is running, or ``sys.maxsize``.
            is_opaque: See ``Witnessed``.
        """
        with self._lock:
            self._since_ns = min(self._since_ns, sent_ns)
            self._until_ns = time.time_ns()
            self._running_since_ns = running_since_ns
            self._expects_outputs |= is_opaque
            is_last = self._expects_outputs and running_since_ns == sys.maxsize
            interval_s = self._took_s / MAX_TIME_SHARE if is_opaque else _INTERVAL_S
            if is_last or time.monotonic() - self._listed_at > interval_s:
                self._record()

    def finish(self) -> None:
        """List what is left. If calls may have unnamed outputs, this takes as long as it needs."""
        if self._until_ns:
            with self._lock:
                self._record(is_limited=not self._expects_outputs)

    def _record(self, *, is_limited: bool = True) -> None:
        started_at = time.monotonic()
        left_s = math.inf
        if is_limited:
            free_s = _FREE_FOR_OUTPUTS_S if self._expects_outputs else _FREE_S
            left_s = free_s + (started_at - self._created_at) * MAX_TIME_SHARE - self._spent_s
        if left_s < 2 * self._took_s or not self._journal.is_recording:
            return
        with contextlib.suppress(OSError):  # the program has no free descriptor, so the next listing must cover this
            record = self._list(started_at + left_s)
            if any(astuple(record)):
                self._journal.add(record)
        self._listed_at = time.monotonic()
        self._took_s = self._listed_at - started_at
        self._spent_s += self._took_s

    def _list(self, deadline: float) -> Surveyed:
        inodes: dict[bytes, int] = {}
        changed = {}
        shared = {}
        if self._since_ns != sys.maxsize:
            periods_ns = [(self._since_ns - FILE_CLOCK_NS, self._until_ns)]
            changed = self._identify(iter_changed([self._directory], periods_ns, deadline, inodes=inodes))
            changed |= self._identify(iter_changed(list_named_directories(self._directory), periods_ns, deadline))
            shared = self._list_shared()
        # What a running call may be writing must at least exist. It could also be a finished call's output, which the
        # program deletes as soon as it has the result.
        versions = {path: ANY_FILE for path, one in (changed | shared).items() if one.changed_ns > 0}
        versions |= self._select_final(changed)
        # The clock for files is too coarse to show whether the program has written these just before its calls.
        versions |= {path: ANY_FILE for path, one in versions.items() if 0 < one.changed_ns <= self._since_ns}
        if self._since_ns != sys.maxsize and time.monotonic() < deadline:
            self._since_ns = self._running_since_ns
        gone = list(filter(_is_missing, self._appeared))
        appeared = list(changed.keys() - self._appeared)
        inodes = dict(inodes.items() - self._inodes.items())
        self._appeared.symmetric_difference_update([*appeared, *gone])
        self._inodes.update(inodes)
        return Surveyed(appeared, gone, inodes, versions, self._select_final(shared))

    def _list_shared(self) -> dict[bytes, Identity]:
        """Return the paths in ``--files`` that differ from those at the last submission, including deleted ones."""
        # A worker's files may be arriving. While local calls are running, a later listing will do.
        if not (self._trackers and LOCK.acquire(blocking=self._running_since_ns == sys.maxsize)):
            return {}
        try:
            paths: set[bytes] = set()
            for roots, tracker in self._trackers.items():
                before = {path: stamp for path, stamp in tracker.stamps.items() if find_root(path, roots)}
                stamps = Listing(tracker.layout, roots, before).stamps
                paths.update(os.fsencode(path) for path, _ in stamps.items() ^ before.items())
            return self._identify(paths)
        except ConfigurationError:  # there are too many files, which a resumed run reports itself
            return {}
        finally:
            LOCK.release()

    def _identify(self, paths: Iterable[bytes]) -> dict[bytes, Identity]:
        """Return the versions of those files that neither the program nor a worker is known to write."""
        held = {os.fsencode(file.path) for file in list_writable_files()}
        return {path: identify(path, math.inf) for path in paths if not (path in held or self._has_author(path))}

    def _select_final(self, versions: dict[bytes, Identity]) -> dict[bytes, Identity]:
        """Return the versions that no running call can have written. The next listing covers the others."""
        if self._running_since_ns == sys.maxsize:
            return versions
        limit_ns = self._running_since_ns - FILE_CLOCK_NS
        return {path: version for path, version in versions.items() if 0 < version.changed_ns <= limit_ns}


def list_named_directories(start: str) -> set[str]:
    """Return the directories in the command line, including the values of options such as ``--out=results``."""
    words = {*sys.orig_argv[1:], *(word.partition("=")[2] for word in sys.orig_argv[1:])}
    paths = (os.path.join(start, word) for word in words)
    return {os.path.realpath(path) for path in paths if os.path.isdir(path)} - {start, *_BUSY_DIRECTORIES}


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
