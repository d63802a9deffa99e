"""The watch for a full disk or quota. Writes are not observed, and a call may ignore that one has failed.

A disk is therefore examined before a call frees space, when it ends, and at short intervals in between.
"""

from __future__ import annotations

import contextlib
import errno
import os
import threading
import time
from collections.abc import Callable
from typing import Final

__all__: list[str] = []

#: A write can fail although a few blocks are left.
_MIN_FREE_BYTES: Final = 2**20
_PROBE_BYTES: Final = 2**16
_INTERVAL_S: Final = 0.1


class Disks:
    """The disks to which a process has written. ``on_full`` gets the cause, perhaps in another thread."""

    def __init__(self, on_full: Callable[[str], None]) -> None:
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
        if cause := _find_shortage(path, size_bytes - os.path.getsize(path)):
            self._on_full(cause)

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
            if cause := _find_shortage(directory, _MIN_FREE_BYTES):
                self._on_full(cause)
                return True
        return False

    def _watch(self) -> None:
        while True:
            time.sleep(_INTERVAL_S)
            self._is_writing.wait()
            self._examine()


def _find_shortage(path: str, needed_bytes: int) -> str | None:
    number: int | None = None
    try:
        disk = os.statvfs(path)
        if disk.f_blocks and disk.f_bavail * disk.f_frsize < needed_bytes:
            number = errno.ENOSPC
        else:  # only an attempt shows a quota
            with open(os.open(path, os.O_TMPFILE | os.O_WRONLY, 0o600), "wb", buffering=0) as probe:
                os.posix_fallocate(probe.fileno(), 0, _PROBE_BYTES)
    except OSError as exc:
        number = exc.errno
    if number in (errno.ENOSPC, errno.EDQUOT):
        return f"its worker had no room for its files ({os.strerror(number)})"
    return None
