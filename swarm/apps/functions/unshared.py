"""The files that calls write outside the shared paths. They stay on the worker."""

from __future__ import annotations

import contextlib
import os
import posix  # the observer has wrapped the functions of os
import re
import sys
import tempfile
from collections.abc import Callable, Collection, Iterator
from pathlib import Path
from typing import Final

from swarm.apps.functions.file_events import UNOBSERVED
from swarm.content.layout import RESERVED_PATHS, Layout, find_root

#: The variables that move temporary files and libraries' caches.
SCRATCH_VARIABLE: Final = re.compile(r"TMPDIR|MPLCONFIGDIR|HF_HOME|TORCH_HOME|\w+_CACHE(_DIR|_HOME|_PATH)?")
#: With more files than this, a routine search looks only for new names.
_MAX_COMPARED: Final = 1500


class UnsharedFiles:
    """The search for outputs. Temporary files and libraries' caches are not outputs.

    Args:
        upper: The directory below which everything appears that this process writes.
        top: The directory that is searched. By default, it is the root.
    """

    def __init__(self, layout: Layout, upper: str, top: str = "") -> None:
        #: Returns whether a path is one of the caller's, whose changes the view returns.
        self.is_fetched: Callable[[str], bool] = lambda _: False
        self.has_written: Callable[[], bool] = lambda: True
        self._top: Final = top
        self._layout: Final = layout
        self._upper: Final = upper
        self._temporary: Final = os.environ["TMPDIR"]
        self._skipped: Final = {*(top + path for path in RESERVED_PATHS), *layout.shared, *read_mounts()}
        self._stamps: Final[dict[str, tuple[int, ...]]] = {}
        self._outputs: Final[set[str]] = set()
        self._claimed: Final[set[str]] = set()
        self.discard_changes()

    def claim(self, directory: str) -> None:
        """Search a directory that the program's own code creates, even if it is among libraries' caches."""
        if not directory.startswith(f"{self._layout.home}/.") or self.is_fetched(directory):
            return
        snapshots = set(self._layout.shared).difference(self._layout.offered)
        is_covered = find_root(directory, [*self._claimed, *snapshots])
        if not is_covered and not self._is_scratch(directory, set(_list_scratch_variables())):
            self._claimed.add(directory)

    def discard_changes(self) -> None:
        """Ignore what was written since the last search."""
        self._search(compares_all=True)

    def note_outputs(self) -> None:
        if self.has_written():
            self._outputs.update(self._search(compares_all=len(self._stamps) <= _MAX_COMPARED))

    def take_outputs(self) -> list[str]:
        """Return the outputs since the last call of this method."""
        self.note_outputs()
        outputs = sorted(self._outputs)
        self._outputs.clear()
        return outputs

    def begin_call(self) -> None:
        """Note the outputs of earlier calls. If there are very many, they count as the next call's too."""
        if len(self._stamps) <= _MAX_COMPARED:
            self.note_outputs()

    def has_outputs(self, moved: Collection[tuple[int, int]], *, returns_file: bool) -> bool:
        """Return whether the call has left an output.

        Args:
            moved: The size and modification time of each file that it deleted. A file that still has them was moved,
                so it is an output even in a cache or among temporary files.
            returns_file: It returns a file, so a move among its temporary files was probably only a step.
        """
        changed = self._search(compares_all=True)
        if moved:
            for path, status in self._walk(with_scratch=True):
                is_step = returns_file and find_root(path, [self._temporary, tempfile.tempdir or self._temporary])
                if (status.st_size, status.st_mtime_ns) in moved and not is_step:
                    changed.add(path)
        self._outputs.update(changed)
        return bool(changed)

    def _search(self, *, compares_all: bool) -> set[str]:
        """Return the paths that have changed since the last search."""
        changed = set()
        for path, status in self._walk(known=() if compares_all else self._stamps):
            stamp = (status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns)
            if self._stamps.get(path) != stamp:
                self._stamps[path] = stamp
                changed.add(path)
        return changed

    def _walk(self, *, known: Collection[str] = (), with_scratch: bool = False) -> Iterator[tuple[str, os.stat_result]]:
        scratch = {self._temporary, tempfile.tempdir, *_list_scratch_variables()}
        pending = [self._top, *self._claimed.difference(scratch)]
        while pending:
            directory = pending.pop()
            for entry in _list_directory(self._upper + directory or "/"):
                path = f"{directory}/{entry.name}"
                if self._is_skipped(path) or entry.name == "__pycache__":
                    continue
                is_setting = directory == self._layout.home and entry.name.startswith(".") and entry.is_file()
                if not with_scratch and (is_setting or self._is_scratch(path, scratch)):
                    continue
                if entry.is_dir(follow_symlinks=False):
                    pending.append(path)
                elif path not in known and (entry.is_file(follow_symlinks=False) or entry.is_symlink()):
                    with contextlib.suppress(OSError):  # another thread has deleted it
                        yield path, posix.lstat(entry.path, dir_fd=UNOBSERVED)

    def _is_skipped(self, path: str) -> bool:
        if self.is_fetched(path):  # hidden files in the home, and temporary files, are the host's own
            return not any(find_root(own, [path]) for own in (self._layout.home, self._temporary))
        return path in self._skipped

    def _is_scratch(self, path: str, named: Collection[str | None]) -> bool:
        if path in named or self._layout.is_cache(path) or self._belongs_to_library(path):
            return not find_root(self._layout.directory, [path])
        return False

    def _belongs_to_library(self, path: str) -> bool:
        """Return whether a path is like ``~/.keras``, and that package is imported."""
        home = self._layout.home.rstrip("/")
        for prefix in (f"{home}/.local/share/", f"{home}/."):
            if path.startswith(prefix):
                module = sys.modules.get(path.removeprefix(prefix))
                return "/site-packages/" in str(getattr(module, "__file__", ""))
        return False


def _list_directory(path: str) -> list[os.DirEntry[str]]:
    try:
        return list(posix.scandir(path))
    except OSError:  # a call has made it unreadable
        return []


def _list_scratch_variables() -> Iterator[str]:
    for name, value in posix.environ.items():  # the observer watches os.environ, whose data this is
        if SCRATCH_VARIABLE.fullmatch(os.fsdecode(name)) and value:
            with contextlib.suppress(OSError):  # the working directory is gone
                yield os.path.abspath(os.fsdecode(value))


def read_mounts() -> dict[str, str]:
    """Return the type of the file system at each mount point."""
    rows = (line.split() for line in Path("/proc/self/mounts").read_bytes().splitlines())
    return {os.fsdecode(row[1].replace(rb"\040", b" ")): os.fsdecode(row[2]) for row in rows}
