"""The copies of the files that calls replace or delete, and of those that are set aside."""

from __future__ import annotations

import collections
import contextlib
import functools
import os
import shutil
import tempfile
import time
import weakref
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from swarm.system.process.locks import is_held
from swarm.system.process.portable import lock_file
from swarm.system.process.retention import (
    has_expired,
    list_state_directory,
    measure_tree,
    open_state_directory,
    sort_latest_first,
)

#: The limit on one program's intermediate versions. It also bounds what the calls of all earlier programs wrote.
MAX_KEPT_BYTES: Final = 1_000_000_000
_SECTION: Final = "files"
#: The sections of a program's directory. Only the first has versions that calls cannot write again.
_REPLACED: Final = "replaced"
_INTERMEDIATE: Final = "intermediate"
_SET_ASIDE: Final = "set-aside"


class KeptFiles:
    """The directory of one program's copies."""

    def __init__(self, max_bytes: int = MAX_KEPT_BYTES) -> None:
        self._max_bytes: Final = max_bytes
        self._versions: Final[collections.Counter[str]] = collections.Counter()
        #: The copy of each file's latest intermediate version, unless that is also its first.
        self._latest: Final[dict[str, str]] = {}
        self._intermediate_bytes = 0
        self.replaced_count = 0
        self.set_aside_count = 0

    @functools.cached_property
    def directory(self) -> str:
        parent = open_state_directory(_SECTION)
        remove_expired()
        _remove_excess(parent, self._max_bytes)
        directory = tempfile.mkdtemp(prefix=time.strftime("%Y%m%d-%H%M-"), dir=parent)
        descriptor = os.open(directory, os.O_RDONLY)
        weakref.finalize(self, os.close, descriptor).atexit = False
        with contextlib.suppress(OSError):  # some file systems have no locks
            lock_file(descriptor, is_shared=True, waits=True)
        return directory

    def keep_replaced(self, path: str, source: str) -> None:
        """Keep a version of a path for a week, or raise ``OSError``. ``source`` is its present name."""
        self._copy(source, self._name(_REPLACED, path))
        self.replaced_count += 1

    def keep_intermediate(self, path: str, source: str) -> None:
        """Keep a version that a call wrote, if there is room. Only a file's first and latest ones stay."""
        with contextlib.suppress(OSError):
            if (previous := self._latest.pop(path, None)) is not None:
                self._intermediate_bytes -= os.path.getsize(previous)
                os.unlink(previous)
                self._versions[_INTERMEDIATE + path] -= 1
                self.replaced_count -= 1
            size_bytes = os.path.getsize(source)
            if self._intermediate_bytes + size_bytes > self._max_bytes:
                return
            is_first = not self._versions[_INTERMEDIATE + path]
            target = self._name(_INTERMEDIATE, path)
            self._copy(source, target)
            self._intermediate_bytes += size_bytes
            self.replaced_count += 1
            if not is_first:
                self._latest[path] = target

    def set_aside(self, path: str, content: Iterable[bytes]) -> None:
        with self._complete(self._name(_SET_ASIDE, path)) as partial, open(partial, "wb") as file:
            file.writelines(content)
        self.set_aside_count += 1

    def _copy(self, source: str, target: str) -> None:
        try:
            os.link(source, target)
        except OSError:  # it is on another file system
            with self._complete(target) as partial:
                shutil.copy2(source, partial)

    @contextlib.contextmanager
    def _complete(self, target: str) -> Iterator[Path]:
        """Yield the name under which to write a file, so that a truncated one is never taken for a version."""
        partial = Path(self.directory, "partial")
        try:
            yield partial
            partial.rename(target)
        finally:
            partial.unlink(missing_ok=True)

    def _name(self, section: str, path: str) -> str:
        """Return a new path. Each version has its own tree, so no file is in the way of another's parent."""
        os.makedirs(self.directory, 0o700, exist_ok=True)  # a program may outlive its week
        os.utime(self.directory)
        while True:
            self._versions[section + path] += 1
            version = self._versions[section + path]
            top = section if version == 1 else f"{section}-{version}"
            target = f"{self.directory}/{top}{path}"
            with contextlib.suppress(FileExistsError, NotADirectoryError):
                os.makedirs(os.path.dirname(target), exist_ok=True)
                if not os.path.lexists(target):
                    return target


def remove_expired() -> None:
    """Remove the directories of ended programs that have not changed for a week."""
    with contextlib.suppress(OSError):  # there are none, or another program is doing the same
        for directory in list_state_directory(_SECTION):
            if has_expired(directory) and not is_held(directory, counts_shared=True):
                shutil.rmtree(directory, ignore_errors=True)


def _remove_excess(parent: Path, max_bytes: int) -> None:
    """Remove the oldest of the versions that calls wrote, beyond a limit."""
    room_bytes = max_bytes
    for directory in sort_latest_first(parent.iterdir()):
        with contextlib.suppress(OSError):  # another program is doing the same
            if is_held(directory, counts_shared=True):
                continue
            status = directory.stat()
            for section in (*directory.glob(f"{_SET_ASIDE}*"), *directory.glob(f"{_INTERMEDIATE}*")):
                size_bytes = measure_tree(section)
                if size_bytes <= room_bytes:
                    room_bytes -= size_bytes
                else:
                    shutil.rmtree(section)
                    os.utime(directory, ns=(status.st_atime_ns, status.st_mtime_ns))
