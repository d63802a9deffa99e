"""The watch for a full disk or quota. Writes are not observed, and a call may ignore that one has failed.

A disk is therefore examined before a call frees space, when it ends, and at short intervals in between.
"""

from __future__ import annotations

import contextlib
import errno
import os
import resource
import signal
import tempfile
import threading
import time
from collections.abc import Callable
from typing import BinaryIO, Final

#: A write can fail although a few blocks are left.
_MIN_FREE_BYTES: Final = 2**20
_PROBE_BYTES: Final = 2**16
_INTERVAL_S: Final = 0.1


class Disks:
    """The disks to which a process has written.

    Args:
        on_full: Gets the cause, perhaps in another thread.
        unlisted: A directory that calls never list, if there is one. Only there may a probe have a name, as on NFS.
    """

    def __init__(self, on_full: Callable[[str], None], unlisted: str | None) -> None:
        self._unlisted: Final = unlisted
        self._on_full: Final = on_full
        self._directories: frozenset[str] = frozenset()
        self._is_writing: Final = threading.Event()
        self._has_waited = False

    def note_write(self, directory: str) -> None:
        """Watch the disk of a directory that lasts as long as the process."""
        if not self._directories:
            with contextlib.suppress(RuntimeError):  # the host allows no further thread
                threading.Thread(target=self._watch, daemon=True).start()
        self._directories |= {directory}
        self._is_writing.set()

    def check_allocation(self, path: str, size_bytes: int) -> None:
        """Check a request for space, whose failure may leave the disk as it was."""
        if not _has_room(path, size_bytes - os.path.getsize(path)):
            self._report(errno.ENOSPC)

    def note_signal(self, thread: int, number: int) -> None:
        """Notice a write beyond the host's ``ulimit -f``. A limit that the call has set would apply anywhere."""
        if number != signal.SIGXFSZ:
            return
        limit_bytes, _ = resource.getrlimit(resource.RLIMIT_FSIZE)
        with contextlib.suppress(OSError):  # the thread has been killed
            if resource.prlimit(thread, resource.RLIMIT_FSIZE)[0] == limit_bytes != resource.RLIM_INFINITY:
                self._on_full(f"its worker allows no file over {limit_bytes:,} bytes (ulimit -f)")

    def check(self) -> None:
        """Examine the disks before space is freed. A full one stays so until the host's other calls have noticed."""
        if self._examine() and not self._has_waited:
            self._has_waited = True
            time.sleep(3 * _INTERVAL_S)

    def end_call(self) -> None:
        self.check()
        self._is_writing.clear()
        self._has_waited = False

    def _examine(self) -> bool:
        for directory in self._directories:
            if number := _find_shortage(directory, may_name=directory == self._unlisted):
                self._report(number)
                return True
        return False

    def _report(self, number: int) -> None:
        self._on_full(f"its worker had no room for its files ({os.strerror(number)})")

    def _watch(self) -> None:
        while True:
            time.sleep(_INTERVAL_S)
            self._is_writing.wait()
            self._examine()


def _has_room(path: str, needed_bytes: int) -> bool:
    disk = os.statvfs(path)
    return not disk.f_blocks or disk.f_bavail * disk.f_frsize >= needed_bytes


def _find_shortage(directory: str, *, may_name: bool) -> int | None:
    """Return the error that a write would get. A quota shows only when writing, and on NFS only when closing."""
    try:
        if not _has_room(directory, _MIN_FREE_BYTES):
            return errno.ENOSPC
        with tempfile.TemporaryFile(dir=directory) if may_name else _open_unnamed(directory) as probe:
            os.posix_fallocate(probe.fileno(), 0, _PROBE_BYTES)
    except OSError as exc:
        if exc.errno in (errno.ENOSPC, errno.EDQUOT):
            return exc.errno
    return None


def _open_unnamed(directory: str) -> BinaryIO:
    return open(os.open(directory, os.O_TMPFILE | os.O_WRONLY, 0o600), "wb", buffering=0)
