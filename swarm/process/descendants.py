"""The search for the processes that this one has started, including those whose parents have exited.

A subreaper would adopt those, but programs would notice: ``os.wait`` would return them, and a script that waits for a
daemon to disappear would find a zombie. They are recognised by an inherited resource limit instead. Unlike a variable,
a descriptor or a process group, that survives the usual steps of starting a daemon.
"""

from __future__ import annotations

import contextlib
import os
import posix  # a recorder wraps the functions of os
import resource
import sys
import time
from collections.abc import Callable, Iterable
from typing import Final

__all__: list[str] = []

#: Linux has ignored this limit since version 2.4.25.
_RLIMIT_LOCKS: Final = 10
#: Process IDs cannot go through a whole cycle in this time.
_MIN_CYCLE_S: Final = 0.5
# A recorder replaces the functions in modules' namespaces with wrappers, but not those in a tuple.
_ORIGINALS: Final = (posix.open, posix.listdir)


class Descendants:
    """The processes that are started from now on, until they are reaped. Only Linux shows them.

    Args:
        is_ignored: Returns whether the process with some ID does not count.
    """

    def __init__(self, is_ignored: Callable[[int], bool]) -> None:
        self._is_ignored: Final = is_ignored
        self._mark: Final = sys.maxsize - int.from_bytes(os.urandom(7))
        self._candidates: Final[set[int]] = set()
        self._last_pid = _read_last_pid()
        self._searched_at = time.monotonic()
        if sys.platform == "linux":
            with contextlib.suppress(OSError, ValueError):  # with a lower hard limit, only children are found
                resource.setrlimit(_RLIMIT_LOCKS, (self._mark, resource.RLIM_INFINITY))

    def search(self) -> list[int]:
        """Return their IDs."""
        if sys.platform != "linux":
            return []
        self._candidates.update(self._list_new_pids())
        pids = self._candidates.copy()  # another thread may be searching too
        found = [pid for pid in pids if not self._is_ignored(pid) and self._includes(pid)]
        self._candidates.difference_update(pids.difference(found))
        return found

    def has_orphan(self) -> bool:
        """Return whether one of them has outlived its parent."""
        for pid in self.search():
            with contextlib.suppress(OSError):  # it has been reaped since
                parent = _read_parent(pid)
                # If both have ended in the meantime, the second reading fails.
                if parent not in (0, os.getpid()) and not self._includes(parent) and _read_parent(pid):
                    return True
        return False

    def _list_new_pids(self) -> Iterable[int]:
        """Return the IDs that may have been assigned since the last search. Listing all takes milliseconds."""
        previous_pid = self._last_pid
        previous_at = self._searched_at
        self._last_pid = _read_last_pid()
        self._searched_at = time.monotonic()
        if 0 < previous_pid <= self._last_pid and self._searched_at - previous_at < _MIN_CYCLE_S:
            return range(previous_pid + 1, self._last_pid + 1)
        _, list_directory = _ORIGINALS
        try:
            return [int(name) for name in list_directory("/proc") if name.isdigit()]
        except OSError:
            return []

    def _includes(self, pid: int) -> bool:
        try:
            if resource.prlimit(pid, _RLIMIT_LOCKS)[0] == self._mark:
                # A thread that has just ended would otherwise pass for a process.
                return not _is_own_thread(pid) and posix.access(f"/proc/{pid}", os.F_OK)
        except ProcessLookupError:
            return False
        except OSError:  # it has another user, as after sudo
            pass
        return _is_child(pid)


def _is_own_thread(pid: int) -> bool:
    return posix.access(f"/proc/self/task/{pid}", os.F_OK)


def _is_child(pid: int) -> bool:
    try:
        os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    except ChildProcessError:
        return False
    return True


def _read_last_pid() -> int:
    """Return the ID that was assigned last, or 0 if the system does not tell."""
    try:
        return int(_read("/proc/sys/kernel/ns_last_pid"))
    except OSError:
        return 0


def _read_parent(pid: int) -> int:
    return int(_read(f"/proc/{pid}/stat").rpartition(b")")[2].split()[1])


def _read(path: str) -> bytes:
    open_descriptor, _ = _ORIGINALS
    descriptor = open_descriptor(path, os.O_RDONLY)
    try:
        return os.read(descriptor, 512)
    finally:
        os.close(descriptor)
