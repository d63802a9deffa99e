"""Locks on files and directories, which end with the processes that hold them."""

from __future__ import annotations

import contextlib
import functools
import os
import zlib
from collections.abc import Iterator
from pathlib import Path

from swarm.system.process.disks import NO_LOCK_ERRNOS, open_local_directory
from swarm.system.process.portable import lock_file


def is_held(path: os.PathLike[str], *, counts_shared: bool = False) -> bool:
    """Return whether a process is known to have a path's exclusive lock, or optionally a shared one."""
    try:
        descriptor = os.open(path, os.O_RDONLY)
        try:
            return not lock_file(descriptor, is_shared=not counts_shared)
        finally:
            os.close(descriptor)
    except OSError:  # it is missing, or its file system has no locks
        return False


@contextlib.contextmanager
def try_lock_path(path: Path, mode: str) -> Iterator[bool]:
    """Open a file, and yield whether it could be locked. Without locks there, only this machine is excluded."""
    with contextlib.ExitStack() as stack:
        file = stack.enter_context(path.open(mode))
        try:
            is_locked = lock_file(file)
        except OSError:
            is_locked = lock_file(stack.enter_context(locate_local_lock(path).open("w")))
        yield is_locked


def locate_local_lock(path: Path) -> Path:
    """Return the file on a local disk that stands for a path."""
    return _open_local_locks() / f"{zlib.crc32(bytes(path)):08x}"


def lock_for_process(descriptor: int, path: Path, command: int) -> None:
    """Call ``os.lockf``, whose locks forks do not inherit. Without locks there, only this machine is excluded."""
    try:
        os.lockf(descriptor, command, 0)
    except OSError as exc:
        if exc.errno not in NO_LOCK_ERRNOS:
            raise
        table = _open_lock_table(os.getpid())
        os.lseek(table, zlib.crc32(os.fsencode(path.name)), os.SEEK_SET)
        os.lockf(table, command, 1)


@functools.cache
def _open_lock_table(_pid: int) -> int:
    """Return an empty file, each of whose offsets stands for a name. Closing it would release all of its locks."""
    return os.open(_open_local_locks() / "table", os.O_RDWR | os.O_CREAT, 0o600)


def _open_local_locks() -> Path:
    return open_local_directory("locks", environment={})  # each session may have its own TMPDIR
