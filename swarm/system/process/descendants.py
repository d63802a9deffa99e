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

from swarm.system.platform.files import read_fields

#: Linux has ignored this limit since version 2.4.25.
_RLIMIT_LOCKS: Final = 10
#: Process IDs cannot go through a whole cycle in this time.
_MIN_CYCLE_S: Final = 0.5
#: A command whose output has been read to its end is almost always about to exit.
_EXIT_S: Final = 0.5
_POLL_S: Final = 0.001
_SLEEPING: Final = b"S"
_ENDED: Final = (None, b"X", b"Z")
# A recorder replaces the functions in modules' namespaces with wrappers, but not those in a tuple.
_ORIGINALS: Final = (posix.listdir,)


class Descendants:
    """The processes that are started from now on, until they exit. Only Linux shows them.

    Args:
        is_ignored: Returns whether the process with some ID does not count.
    """

    def __init__(self, is_ignored: Callable[[int], bool]) -> None:
        self._is_ignored: Final = is_ignored
        self._mark: Final = sys.maxsize - int.from_bytes(os.urandom(7))
        self._running: set[int] = set()
        self._last_pid = _read_last_pid()
        self._searched_at = time.monotonic()
        self._patience_s = _EXIT_S
        if sys.platform == "linux":
            with contextlib.suppress(OSError, ValueError):  # with a lower hard limit, only children are found
                resource.setrlimit(_RLIMIT_LOCKS, (self._mark, resource.RLIM_INFINITY))

    def are_running(self) -> bool:
        """Return whether any is still running. Until that has happened once, this waits briefly for busy ones."""
        if sys.platform != "linux":
            return False
        deadline = time.monotonic() + self._patience_s
        was_idle = False
        while True:
            states = {pid: self._find_state(pid) for pid in {*self._running, *self._list_new_pids()}}
            self._running = {pid for pid, state in states.items() if state not in _ENDED}
            if not self._running:
                return False
            # A shell also sleeps for a moment after its last child has exited.
            is_idle = all(states[pid] == _SLEEPING for pid in self._running)
            if (is_idle and was_idle) or time.monotonic() >= deadline:
                self._patience_s = 0
                return True
            was_idle = is_idle
            time.sleep(_POLL_S)

    def _find_state(self, pid: int) -> bytes | None:
        with contextlib.suppress(IndexError, OSError):  # it has been reaped since
            if self._includes(pid) and not self._is_ignored(pid):
                return _read_state(pid)
        return None

    def _list_new_pids(self) -> Iterable[int]:
        """Return the IDs that may have been assigned since the last search. Listing all takes milliseconds."""
        previous_pid = self._last_pid
        previous_at = self._searched_at
        self._last_pid = _read_last_pid()
        self._searched_at = time.monotonic()
        if 0 < previous_pid <= self._last_pid and self._searched_at - previous_at < _MIN_CYCLE_S:
            return range(previous_pid + 1, self._last_pid + 1)
        [list_directory] = _ORIGINALS
        try:
            return {int(name) for name in list_directory("/proc") if name.isdigit()}
        except OSError:
            return []

    def _includes(self, pid: int) -> bool:
        try:
            if self._is_marked(pid):
                # A thread that has just ended would otherwise pass for a process.
                return not _is_own_thread(pid) and posix.access(f"/proc/{pid}", os.F_OK)
        except ProcessLookupError:
            return False
        except OSError:  # it has another user, as after sudo
            pass
        return _is_child(pid)

    def _is_marked(self, pid: int) -> bool:
        if hasattr(resource, "prlimit"):  # a Python that was built for an old C library lacks it
            return resource.prlimit(pid, _RLIMIT_LOCKS)[0] == self._mark
        return b"%d" % self._mark in read_fields(f"/proc/{pid}/limits")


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
        return int(read_fields("/proc/sys/kernel/ns_last_pid")[0])
    except OSError:
        return 0


def _read_state(pid: int) -> bytes:
    """Return the letter for a process's state. The name before that may contain spaces."""
    return b" ".join(read_fields(f"/proc/{pid}/stat")).rpartition(b")")[2].split()[0]
