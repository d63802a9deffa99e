"""The observation of the files that C libraries and subprocesses open. It needs Linux, and no privileges."""

from __future__ import annotations

import collections
import contextlib
import errno
import os
import posix  # the observer has wrapped the functions of os
import struct
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from swarm.content.file_uses import MAX_PATHS, MEMBERS
from swarm.content.layout import find_root

__all__: list[str] = []

_OPEN: Final = 0x20
_MOVED_TO: Final = 0x80
_CREATE: Final = 0x100
_OVERFLOW: Final = 0x4000
_REMOVED: Final = 0x8000
_ONLY_DIRECTORY: Final = 0x100_0000
_IS_DIRECTORY: Final = 0x4000_0000
_HEADER: Final = struct.Struct("iI4xI")
_BUFFER_BYTES: Final = 65_536
#: It tells a sandbox the result of ``share_watches``.
WATCHES_VARIABLE: Final = "SWARM_MAX_WATCHES"
MAX_WATCHES: Final = 4000
#: All of a user's programs share one limit on watches, so a worker takes only this part of it.
_WORKER_SHARE: Final = 0.5
_LIMIT_FILE: Final = Path("/proc/sys/fs/inotify/max_user_watches")


def share_watches(processes: int) -> int:
    """Return the number of watches that each of a worker's processes may have."""
    try:
        limit = int(_LIMIT_FILE.read_text())
    except (OSError, ValueError):
        return 0
    return min(MAX_WATCHES, int(limit * _WORKER_SHARE) // processes)


class OpenWatcher:
    """A watch on each directory at or below some paths. Any ``OSError`` means that it may have missed something.

    Attributes:
        opened: The files that have been opened, or a directory's ``MEMBERS`` if it has had too many. The owner may
            remove entries here and in ``listed``.
        listed: The number of times that each directory has been opened.
    """

    def __init__(self, roots: Sequence[str], max_watches: int) -> None:
        import ctypes

        self.opened: set[str] = set()
        self.listed: collections.Counter[str] = collections.Counter()
        self._roots: Final = roots
        self._max_watches: Final = max_watches
        #: The watches whose directories still exist.
        self._active: Final[set[int]] = set()
        self._libc: Final = ctypes.CDLL(None, use_errno=True)
        self._get_errno: Final = ctypes.get_errno
        self._descriptor: Final = self._check(self._libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC))
        self._status: Final = posix.fstat(self._descriptor)
        #: The path of each watch. Those of the roots' parents are in ``_outer`` too.
        self._paths: Final[dict[int, str]] = {}
        self._outer: Final[set[int]] = set()
        self._parents: Final = {os.path.dirname(root) for root in roots}
        self._unwatched: Final[list[str]] = []
        self._muted: Final[list[str]] = []

    def read(self, *, mutes: bool = False) -> None:
        """Add the waiting events to ``opened`` and ``listed``.

        Args:
            mutes: Get no more events from the directories that have had too many, until the next ordinary call.
        """
        self._check_descriptor()
        while self._muted and not mutes:
            self._change_watch(self._muted.pop(), _OPEN)
        names: dict[int, set[bytes]] = collections.defaultdict(set)
        with contextlib.suppress(BlockingIOError):
            while True:
                self._parse(os.read(self._descriptor, _BUFFER_BYTES), names)
        for watch, members in names.items():
            if len(members) > MAX_PATHS and watch not in self._outer:
                self.opened.add(self._paths[watch] + MEMBERS)
                if mutes:
                    self._muted.append(self._paths[watch])
                    self._change_watch(self._paths[watch], 0)
            else:
                self.opened.update(filter(None, (self._find_path(watch, name) for name in members)))

    def watch_new(self) -> set[str]:
        """Watch the directories that have appeared, and return those that this has listed."""
        for parent in self._parents:  # nothing reports that one of these has been replaced
            count = len(self._paths)
            watch = self._add_watch(parent)
            if len(self._paths) > count:
                self._unwatched.extend(self._roots)
                if not find_root(parent, self._roots):
                    self._outer.add(watch)
        listed = set()
        while self._unwatched:
            path = self._unwatched.pop()
            if path in listed or path.endswith("/__pycache__"):
                continue
            with contextlib.suppress(FileNotFoundError, NotADirectoryError), posix.scandir(path) as entries:
                listed.add(path)
                self._add_watch(path)
                self._unwatched.extend(entry.path for entry in entries if entry.is_dir(follow_symlinks=False))
        return listed

    def close(self) -> None:
        with contextlib.suppress(OSError):
            self._check_descriptor()
            os.close(self._descriptor)

    def _check_descriptor(self) -> None:
        if not os.path.samestat(self._status, posix.fstat(self._descriptor)):
            raise OSError(errno.EBADF, "a call has closed the descriptor, and opened another file")

    def _change_watch(self, path: str, events: int) -> None:
        with contextlib.suppress(FileNotFoundError, NotADirectoryError):  # a new directory will get a new watch
            self._add_watch(path, events)

    def _add_watch(self, path: str, events: int = _OPEN) -> int:
        mask = events | _CREATE | _MOVED_TO | _ONLY_DIRECTORY
        watch = self._check(self._libc.inotify_add_watch(self._descriptor, os.fsencode(path), mask))
        self._paths[watch] = path.rstrip("/")
        self._active.add(watch)
        if len(self._active) > self._max_watches:
            raise OSError(errno.ENOSPC, "there are too many directories")
        return watch

    def _check(self, result: int) -> int:
        if result < 0:
            raise OSError(self._get_errno(), "inotify has failed")
        return result

    def _parse(self, data: bytes, names: dict[int, set[bytes]]) -> None:
        """Add the names of the opened files to those of their watches, and handle the other events."""
        unpack = _HEADER.unpack_from
        header_bytes = _HEADER.size
        end = 0
        while end < len(data):
            watch, mask, size_bytes = unpack(data, end)
            start = end + header_bytes
            end = start + size_bytes
            if mask == _OPEN:
                names[watch].add(data[start:end])
            elif mask & _OVERFLOW:
                raise OSError(errno.EOVERFLOW, "events have been lost")
            elif mask & _REMOVED:
                self._active.discard(watch)
            elif mask & _IS_DIRECTORY and (path := self._find_path(watch, data[start:end])):
                if not mask & _OPEN:
                    self._unwatched.append(path)
                elif not size_bytes:  # its parent's watch reports it too
                    self.listed[path] += 1

    def _find_path(self, watch: int, padded_name: bytes) -> str | None:
        """Return the path of an event, if that is at or below one of the roots."""
        path = self._paths[watch]
        if padded_name:
            path += "/" + os.fsdecode(padded_name.rstrip(b"\0"))
        return None if watch in self._outer and not find_root(path, self._roots) else path
