"""The application of one call's changes to the caller's files.

A change names the version that its call saw, so conflicts are found by comparing that with the disk. Everything is
checked and staged before the first file changes.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import os
import stat
import time
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from msgspec.structs import replace

from swarm.content.file_archive import (
    MAX_CHANGES,
    Action,
    Entry,
    Stored,
    digest_pieces,
    digest_tail,
    find_entry,
    read_file,
)
from swarm.content.layout import find_root
from swarm.errors import MalformedInput
from swarm.files.returned_paths import EXECUTABLE, check_returned, is_program
from swarm.files.writing import KeptFiles, append_all, stage
from swarm.formatting.file_names import fold
from swarm.formatting.paths import show_path
from swarm.formatting.secrets import has_private_key
from swarm.formatting.terminal import escape_line
from swarm.privacy.names import KEY

__all__: list[str] = []

_WITH_CONTENT: Final = (Action.FILE, Action.APPEND)
_WRITE_BITS: Final = 0o222
_START_BYTES: Final = 4096
_HEADERS: Final = (
    "{} may have repeated headers, because several calls found it empty.\nWrite its header before you submit them."
)
_REPEATED: Final = (
    "Several calls made the same change to {}, without seeing each other's.\n"
    "If they count, lock or claim work through that file, the result is wrong."
)
_OPEN: Final = "A call replaced {}, which the program has open.\nOpen it again, or you will use the old version."


class Conflict(Exception):
    """A call has changed a file that is no longer as it saw it."""


class _Staged(NamedTuple):
    source: str
    path: str
    is_appended: bool


class Changes:
    """The changes of one call.

    Attributes:
        allowed: Those that a worker may make.
        refused: The reason for each path that was not changed.
        doubts: A path for each warning that applies.

    Raises:
        MalformedInput: No honest worker returns these changes.
    """

    def __init__(self, changes: Sequence[Stored], shared: Sequence[str], kept: KeptFiles) -> None:
        self.refused: Final[dict[str, str]] = {}
        self.doubts: Final[dict[str, str]] = {}
        self._kept: Final = kept
        self._all: Final = changes
        if len({(one.entry.raw_path, one.entry.action is Action.DELETE) for one in changes}) < len(changes):
            raise MalformedInput("a path is repeated")
        for change in changes:
            path = change.entry.path
            if (root := find_root(path, shared)) is None:
                raise MalformedInput(f"{path!r:.200} is not shared")
            if reason := check_returned(path, root) or _check_kind(change):
                self.refused[path] = reason
        self.allowed: Final = [change for change in changes if change.entry.path not in self.refused]
        self._deleted: Final = {one.entry.path for one in self.allowed if one.entry.action is Action.DELETE}

    def check(self) -> None:
        """Raise ``Conflict`` if there is one, after setting all of the changes aside."""
        for change in self.allowed:
            if self._has_conflict(change):
                self._set_aside(self._all)
                raise Conflict(escape_line(show_path(Path(change.entry.path))))

    def apply(self, needed: Sequence[Stored]) -> None:
        """Apply some of the allowed changes, and set the refused ones aside, or raise ``OSError``."""
        self._set_aside([change for change in self._all if change.entry.path in self.refused])
        with contextlib.ExitStack() as cleanup:
            staged = [self._stage(one, cleanup) for one in needed if one.entry.action in _WITH_CONTENT]
            for path in filter(os.path.isfile, self._deleted):
                self._kept.keep_replaced(path)
            append_all((one.source, one.path) for one in staged if one.is_appended)  # only this needs further space
            self._commit([one for one in staged if not one.is_appended])

    def _commit(self, files: Sequence[_Staged]) -> None:
        """Rename and delete. A moved file's old name goes last, unless it is in the way."""
        reused = {fold(one.entry.path) for one in self.allowed if one.entry.action is not Action.DELETE}
        early = {path for path in self._deleted if not reused.isdisjoint(_list_lineage(fold(path)))}
        self._delete(early)
        for change in self.allowed:
            if change.entry.action is Action.DIRECTORY:
                os.makedirs(change.entry.path, exist_ok=True)
        for file in files:
            os.makedirs(os.path.dirname(file.path), exist_ok=True)
            os.replace(file.source, file.path)
        self._delete(self._deleted - early)

    def _find_present(self, entry: Entry) -> Stored | None:
        if entry.action is not Action.DELETE and entry.path in self._deleted:
            return None
        return find_entry(entry.path)

    def _has_conflict(self, change: Stored) -> bool:
        entry = change.entry
        present = self._find_present(entry)
        if present is None and entry.action is Action.DELETE:
            self._note_repetition(entry, is_harmless=entry.old_digest is None)
            return False
        if present is None:
            parent = next(filter(os.path.lexists, _list_lineage(entry.path)), "/")
            return entry.old_digest is not None or not (os.path.isdir(parent) or parent in self._deleted)
        if present.entry.action is Action.DIRECTORY:
            return entry.action in _WITH_CONTENT or entry.old_digest is not None
        if entry.action is Action.APPEND:
            return not entry.is_certain and not self._can_continue(change, present.entry.size_bytes)
        digest = digest_pieces(present.read())
        if digest == entry.old_digest:
            return False
        if entry.action is not Action.FILE or entry.was_read or digest != digest_pieces(change.read()):
            return True
        self._note_repetition(entry, is_harmless=entry.is_certain or os.path.basename(entry.path).startswith("."))
        return False

    def _can_continue(self, change: Stored, size_bytes: int) -> bool:
        """Check a change that only looks like an append."""
        entry = change.entry
        end = entry.old_size_bytes
        if size_bytes >= end + entry.size_bytes:
            following = digest_pieces(read_file(entry.path, end, entry.size_bytes))
            self._note_repetition(entry, is_harmless=following != digest_pieces(change.read()))
        return size_bytes >= end and digest_tail(entry.path, end) == entry.old_digest

    def _note_repetition(self, entry: Entry, *, is_harmless: bool) -> None:
        if not is_harmless:
            self.doubts[_REPEATED] = entry.path

    def _stage(self, change: Stored, cleanup: contextlib.ExitStack) -> _Staged:
        path = change.entry.path
        present = self._find_present(change.entry)
        content = change.read()
        if present is not None and change.entry.action is Action.APPEND:
            header, _, rows = next(change.read(), b"").partition(b"\n")
            if not change.entry.old_size_bytes and header and rows and _read_start(present).startswith(header + b"\n"):
                self.doubts[_HEADERS] = path
            if os.stat(path).st_nlink == 1:  # another name may be outside the shared paths
                return _Staged(stage(path, content, cleanup), path, is_appended=True)
            content = itertools.chain(present.read(), content)
        elif present is not None and digest_pieces(present.read()) != digest_pieces(change.read()):
            self._kept.keep_replaced(path)
        if present is not None and os.stat(path)[1:3] in self._open_files:
            self.doubts[_OPEN] = path
        staged = stage(path, content, cleanup)
        _set_attributes(staged, change.entry, present)
        return _Staged(staged, path, is_appended=False)

    @functools.cached_property
    def _open_files(self) -> set[tuple[float, ...]]:
        """The inodes and devices of the files that this program has open."""
        files: set[tuple[float, ...]] = set()
        for name in os.listdir("/dev/fd"):
            with contextlib.suppress(OSError):
                files.add(os.fstat(int(name))[1:3])
        return files

    def _delete(self, paths: set[str]) -> None:
        for path in sorted(paths, reverse=True):
            if not os.path.isdir(path):
                Path(path).unlink(missing_ok=True)
            elif set(os.listdir(path)) - {".DS_Store"}:
                self.refused[path] = "it was deleted, but has files that the call did not see or may not delete"
            else:
                Path(path, ".DS_Store").unlink(missing_ok=True)
                os.rmdir(path)

    def _set_aside(self, changes: Sequence[Stored]) -> None:
        for change in changes:
            if change.entry.action in _WITH_CONTENT:
                self._kept.set_aside(change.entry.path, change.read())


def check_count(changes: Iterable[Stored]) -> None:
    """Raise ``MalformedInput`` if a task's changes could create too many directories."""
    parents: set[str] = set()
    for change in changes:
        parents.update(
            itertools.takewhile(lambda one: one not in parents, _list_lineage(os.path.dirname(change.entry.path)))
        )
        if len(parents) > MAX_CHANGES:
            raise MalformedInput(f"there are more than {MAX_CHANGES:,} directories")


def _list_lineage(path: str) -> Iterator[str]:
    """Yield a path and its parents."""
    while path:
        yield path
        path = path.rpartition("/")[0]


def _check_kind(change: Stored) -> str | None:
    """Check a file's old and new versions. The executable bit alone says little, because some disks always set it."""
    for version in filter(None, (change, find_entry(change.entry.path))):
        entry = version.entry
        if entry.action is Action.UNSUPPORTED:
            return "it is a link or a special file"
        if entry.action in _WITH_CONTENT and is_program(_read_start(version)):
            return EXECUTABLE
        if version is not change and entry.action is Action.FILE and has_private_key(_read_start(version)):
            return KEY
        if entry.action in _WITH_CONTENT and entry.mode & stat.S_IXUSR and not Path(entry.path).suffix:
            return EXECUTABLE
    return None


def _read_start(stored: Stored) -> bytes:
    entry = replace(stored.entry, size_bytes=min(stored.entry.size_bytes, _START_BYTES))
    return b"".join(stored._replace(entry=entry).read())


def _set_attributes(staged: str, entry: Entry, present: Stored | None) -> None:
    """Give a file its time, and its earlier permissions or the default ones. A worker can only restrict them."""
    mode = (os.stat(staged).st_mode if present is None else present.entry.mode) & 0o666
    for bits in (stat.S_IRWXG, stat.S_IRWXO):
        if not entry.mode & bits:
            mode &= ~bits
    if entry.mode & stat.S_IWUSR:
        mode |= stat.S_IWUSR
    else:
        mode &= ~_WRITE_BITS
    with contextlib.suppress(PermissionError):  # some file systems have neither
        if entry.modified_ns:
            os.utime(staged, ns=(time.time_ns(), entry.modified_ns))
        os.chmod(staged, mode)
