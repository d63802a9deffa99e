"""The reading of the user's files within the user's own process.

Closing any descriptor of a file releases all of the process's POSIX locks on it, such as SQLite's. Another process may
then delete the log of an open database. As in SQLite itself, closing therefore waits until no other descriptor is left.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import struct
import sys
from collections.abc import Iterator
from pathlib import PosixPath
from typing import Any, BinaryIO, Final

from swarm.system.process.open_files import list_open_files

#: Linux's ``struct flock``, for a lock on a whole file.
_WHOLE_FILE: Final = struct.pack("hhqqi4x", fcntl.F_WRLCK, os.SEEK_SET, 0, 0, 0)

#: The descriptors that wait to be closed, each with its inode and device.
_waiting: Final[dict[int, tuple[float, ...]]] = {}


@contextlib.contextmanager
def open_keeping_locks(path: str) -> Iterator[BinaryIO]:
    """Open a file for reading."""
    descriptor = _take_waiting(path)
    if descriptor is None:
        descriptor = os.open(path, os.O_RDONLY)
    try:
        with open(descriptor, "rb", closefd=False) as file:
            file.raw.name = path  # type: ignore[attr-defined]
            yield file
    finally:
        if _may_be_locked(descriptor):
            _waiting[descriptor] = os.fstat(descriptor)[1:3]
            close_waiting()
        else:
            os.close(descriptor)


class LockKeepingPath(PosixPath):
    """A path for code that opens it with the mode ``rb``, in a ``with`` statement."""

    def open(self, *_args: object, **_options: object) -> Any:
        return open_keeping_locks(str(self))


def close_waiting() -> None:
    """Close the descriptors of the files that the program no longer has open."""
    if waiting := _waiting.copy():
        needed = list_open_files(ignored=waiting)
        for descriptor, file in waiting.items():
            if file not in needed and _waiting.pop(descriptor, None) is not None:
                os.close(descriptor)


def _take_waiting(path: str) -> int | None:
    if waiting := _waiting.copy():
        wanted = os.stat(path)[1:3]
        for descriptor, file in waiting.items():
            if file == wanted and _waiting.pop(descriptor, None) is not None:
                os.lseek(descriptor, 0, os.SEEK_SET)
                return descriptor
    return None


def _may_be_locked(descriptor: int) -> bool:
    if sys.platform == "linux":
        with contextlib.suppress(AttributeError, OSError):  # this build of Python or this file system cannot tell
            (kind,) = struct.unpack_from("h", fcntl.fcntl(descriptor, fcntl.F_OFD_GETLK, _WHOLE_FILE))
            return bool(kind != fcntl.F_UNLCK)
    return True


def _close_inherited() -> None:
    """A fork has no locks yet, and would share the descriptors' positions."""
    while _waiting:
        os.close(_waiting.popitem()[0])


os.register_at_fork(after_in_child=_close_inherited)
