"""The application of one call's changes to the caller's files.

A change names the version that its call saw, so conflicts are found by comparing that with the disk. Everything is
checked and staged before the first file changes.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import stat
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

from msgspec.structs import replace

from swarm.code.selection import show_path
from swarm.content.file_archive import Action, Entry, Stored, digest_pieces, digest_tail, find_entry
from swarm.content.layout import find_root
from swarm.errors import MalformedInput
from swarm.files.rules import EXECUTABLE, check_returned, is_program
from swarm.files.writing import KeptFiles, append_all, stage
from swarm.formatting.terminal import escape_line

__all__: list[str] = []

_WITH_CONTENT: Final = (Action.FILE, Action.APPEND)
_WRITE_BITS: Final = 0o222
_START_BYTES: Final = 4096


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
        repeated_headers: The files that several calls have created by appending, each with the same first line.

    Raises:
        MalformedInput: No honest worker returns these changes.
    """

    def __init__(self, changes: Sequence[Stored], shared: Sequence[str], kept: KeptFiles) -> None:
        self.refused: Final[dict[str, str]] = {}
        self.repeated_headers: Final[list[str]] = []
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

    def check(self, *, with_appends: bool = True) -> None:
        """Raise ``Conflict`` if there is one, after setting all of the changes aside."""
        for change in self.allowed:
            if (with_appends or change.entry.action is not Action.APPEND) and self._has_conflict(change):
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
        reused = self._deleted & {one.entry.path for one in self.allowed if one.entry.action is not Action.DELETE}
        early = {path for path in self._deleted if find_root(path, reused)}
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
        if present is None:
            return entry.old_size_bytes > 0 or (entry.action is Action.FILE and entry.old_digest is not None)
        if present.entry.action is Action.DIRECTORY:
            return entry.action in _WITH_CONTENT or entry.old_digest is not None
        if entry.action is Action.APPEND:
            end = entry.old_size_bytes
            return present.entry.size_bytes < end or digest_tail(entry.path, end) != entry.old_digest
        digest = digest_pieces(present.read())
        if digest == entry.old_digest:
            return False
        return entry.action is not Action.FILE or entry.was_read or digest != digest_pieces(change.read())

    def _stage(self, change: Stored, cleanup: contextlib.ExitStack) -> _Staged:
        path = change.entry.path
        present = self._find_present(change.entry)
        content = change.read()
        if present is not None and change.entry.action is Action.APPEND:
            header, _, rows = next(change.read(), b"").partition(b"\n")
            if not change.entry.old_size_bytes and header and rows and _read_start(present).startswith(header + b"\n"):
                self.repeated_headers.append(path)
            if os.stat(path).st_nlink == 1:  # another name may be outside the shared paths
                return _Staged(stage(path, content, cleanup), path, is_appended=True)
            content = itertools.chain(present.read(), content)
        elif present is not None and digest_pieces(present.read()) != digest_pieces(change.read()):
            self._kept.keep_replaced(path)
        staged = stage(path, content, cleanup)
        _set_attributes(staged, change.entry, present)
        return _Staged(staged, path, is_appended=False)

    def _delete(self, paths: set[str]) -> None:
        for path in sorted(paths, reverse=True):
            if not os.path.isdir(path):
                Path(path).unlink(missing_ok=True)
            elif os.listdir(path):
                self.refused[path] = "it was deleted, but has files that the call did not see or may not delete"
            else:
                os.rmdir(path)

    def _set_aside(self, changes: Sequence[Stored]) -> None:
        for change in changes:
            if change.entry.action in _WITH_CONTENT:
                self._kept.set_aside(change.entry.path, change.read())


def _check_kind(change: Stored) -> str | None:
    """Check a file's old and new versions. The executable bit alone says little, because some disks always set it."""
    for version in filter(None, (change, find_entry(change.entry.path))):
        entry = version.entry
        if entry.action is Action.UNSUPPORTED:
            return "it is a link or a special file"
        if entry.action in _WITH_CONTENT and is_program(_read_start(version)):
            return EXECUTABLE
        if entry.action in _WITH_CONTENT and entry.mode & stat.S_IXUSR and not Path(entry.path).suffix:
            return EXECUTABLE
    return None


def _read_start(stored: Stored) -> bytes:
    entry = replace(stored.entry, size_bytes=min(stored.entry.size_bytes, _START_BYTES))
    return b"".join(stored._replace(entry=entry).read())


def _set_attributes(staged: str, entry: Entry, present: Stored | None) -> None:
    """Give a file its time, and its earlier permissions or the default ones. A worker can only make it read-only."""
    mode = (os.stat(staged).st_mode if present is None else present.entry.mode) & 0o666
    if entry.mode & stat.S_IWUSR:
        mode |= stat.S_IWUSR
    else:
        mode &= ~_WRITE_BITS
    with contextlib.suppress(PermissionError):  # some file systems have neither
        if entry.modified_ns:
            os.utime(staged, ns=(time.time_ns(), entry.modified_ns))
        os.chmod(staged, mode)
