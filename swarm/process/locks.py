"""Locks on files and directories, which end with the processes that hold them."""

from __future__ import annotations

import fcntl
import os
from typing import IO, Any

__all__: list[str] = []


def try_lock(file: IO[Any] | int, *, is_shared: bool = False) -> bool:
    """Lock an open file without waiting, and return whether that has succeeded.

    Raises:
        OSError: The file system has no locks.
    """
    try:
        fcntl.flock(file, (fcntl.LOCK_SH if is_shared else fcntl.LOCK_EX) | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def is_held(path: os.PathLike[str], *, counts_shared: bool = False) -> bool:
    """Return whether a process is known to have a path's exclusive lock, or optionally a shared one."""
    try:
        descriptor = os.open(path, os.O_RDONLY)
        try:
            return not try_lock(descriptor, is_shared=not counts_shared)
        finally:
            os.close(descriptor)
    except OSError:  # it is missing, or its file system has no locks
        return False
