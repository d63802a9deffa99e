"""The files that this process has open or mapped for writing, whichever library has opened them."""

from __future__ import annotations

import contextlib
import fcntl
import functools
import gc
import io
import os
import stat
import sys
from collections.abc import Container
from typing import Final, NamedTuple

from swarm.system.platform.files import count_mapped_pages, find_descriptor_path, list_shared_mappings

# A recorder replaces the functions in modules' namespaces with slower wrappers, but not those in a tuple.
_ORIGINALS: Final = (os.listdir, os.stat)
_LAST_STANDARD: Final = 2
_BUFFERED_FILES: Final = frozenset({io.BufferedRandom, io.BufferedWriter, io.TextIOWrapper})


class OpenFile(NamedTuple):
    """A regular file. One that is mapped has no descriptor, and its path may no longer exist."""

    path: str
    descriptor: int | None = None
    is_appended: bool = False


def stamp_open_files() -> object:
    """Return a cheap value that changes with the shared mappings and with the number of descriptors."""
    list_directory, read_status = _ORIGINALS
    count = read_status("/dev/fd").st_size or len(list_directory("/dev/fd"))  # the former needs Linux 6.2
    return count, _recall_mappings(os.getpid(), count_mapped_pages())


def list_open_files(ignored: Container[int] = ()) -> set[tuple[float, ...]]:
    """Return the inodes and devices of all open files, including those that are only read."""
    files: set[tuple[float, ...]] = set()
    list_directory, read_status = _ORIGINALS
    for descriptor in map(int, list_directory("/dev/fd")):
        with contextlib.suppress(OSError):
            if descriptor not in ignored:
                files.add(read_status(descriptor)[1:3])
    return files


def list_writable_files() -> set[OpenFile]:
    """Return the files, apart from the standard streams."""
    list_directory, read_status = _ORIGINALS
    files = set(map(OpenFile, _recall_mappings(os.getpid(), count_mapped_pages())))
    for descriptor in map(int, list_directory("/dev/fd")):
        try:
            if descriptor > _LAST_STANDARD and stat.S_ISREG(read_status(descriptor).st_mode):
                flags = fcntl.fcntl(descriptor, fcntl.F_GETFL)
                if flags & os.O_ACCMODE != os.O_RDONLY:
                    files.add(OpenFile(find_descriptor_path(descriptor), descriptor, bool(flags & os.O_APPEND)))
        except OSError:  # the listing's own descriptor is closed by now
            continue
    return files


@functools.lru_cache(maxsize=1)
def _recall_mappings(_pid: int, _pages: int) -> frozenset[str]:
    """Cache the mappings, because a recorder needs them after every call.

    The cache misses a mapping that replaces another of the same size. One of Python's is still found, because it keeps
    a descriptor open.
    """
    return list_shared_mappings()


def has_unnamed_shared_memory() -> bool:
    """Return whether this process can write to shared data that no file holds, as with ``mmap.mmap(-1, size)``."""
    for path in list_shared_mappings():
        if not path.endswith(" (deleted)") or "/sem." in path:
            continue
        # Pools and barriers also use the heap of multiprocessing. Data gets there only through this module.
        if "/pym-" not in path or "multiprocessing.sharedctypes" in sys.modules:
            return True
    return False


def find_buffers(descriptor: int | None) -> list[io.IOBase]:
    """Return the file objects that buffer writes to a descriptor. This examines all objects, so it is slow."""
    buffers = []
    for value in gc.get_objects():
        if type(value) in _BUFFERED_FILES:
            with contextlib.suppress(AttributeError, OSError, ValueError):  # it is closed, or has no descriptor
                if value.fileno() == descriptor:
                    buffers.append(value)
    return buffers
