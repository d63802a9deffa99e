"""The changes that a C library or a subprocess could have noticed, although no record says so."""

from __future__ import annotations

import collections
import contextlib
import fnmatch
import itertools
import math
import os
import posix
import stat
import sys
import time
from collections.abc import Collection, Iterable, Iterator, Mapping
from types import MappingProxyType
from typing import Final

from swarm.apps.functions.privacy.names import is_environment
from swarm.apps.programs.resuming.records import Record, Witnessed

#: A search of the working directory ends after this many entries. It begins with the nearest ones.
_MAX_SEARCHED: Final = 50_000
#: The clock for files lags behind the precise one.
FILE_CLOCK_NS: Final = 10_000_000
_ALWAYS: Final = ((0, sys.maxsize),)
#: Modules are compared in another way, a pipe may write a log after the program has ended, and editors leave the rest.
_UNSEARCHED_SUFFIXES: Final = (b".py", b".log", b"__pycache__", b"#", b".DS_Store", b".bak", b".orig", b".swp", b"~")


def select_unrecorded(changed: Iterable[bytes], records: Iterable[Record]) -> set[bytes]:
    """Return those of some paths that no local task is known to have read or written."""
    paths = set(changed)
    trees: set[bytes] = set()
    for record in records:
        if isinstance(record, Witnessed):
            observations = list(itertools.chain(record.read, *record.own.values()))
            paths.difference_update(record.written, (one.name for one in observations))
            trees.update(one.name for one in observations if one.kind == "tree")
    for tree in trees:
        paths = {path for path in paths if not (path.startswith(tree + b"/") or fnmatch.fnmatchcase(path, tree))}
    return paths


def iter_changed(
    paths: Iterable[str],
    periods_ns: Collection[tuple[int, int]],
    deadline: float = math.inf,
    *,
    replaced: Mapping[bytes, bool] = MappingProxyType({}),
    inodes: dict[bytes, int] | None = None,
) -> Iterator[bytes]:
    """Yield the files at or below some paths that were last changed in some periods, apart from logs.

    Moving a directory changes the path of each file in it, although those keep their times.

    Args:
        paths: The files and directories.
        periods_ns: The start and the end of each period.
        deadline: The search ends at this time.
        replaced: Whether some directories were replaced in those periods. Others are judged by their times.
        inodes: Gets the inode of each directory that is searched.
    """

    def was_moved(directory: bytes) -> bool:
        return replaced[directory] if directory in replaced else _seems_moved(directory, periods_ns)

    roots = set(map(os.fsencode, paths))
    moved = set(filter(was_moved, _list_parents(roots)))
    pending: collections.deque[tuple[bytes, Collection[tuple[int, int]]]] = collections.deque()
    for root in sorted(roots, reverse=True):
        own_periods_ns = _ALWAYS if moved & _list_parents([root]) else periods_ns
        if _is_changed_file(root, own_periods_ns):
            yield root
        pending.append((root, own_periods_ns))
    count = 0
    while pending and count < _MAX_SEARCHED:
        directory, own_periods_ns = pending.popleft()
        if was_moved(directory):
            own_periods_ns = _ALWAYS
        if inodes is not None:
            with contextlib.suppress(OSError):
                inodes[directory] = posix.stat(directory).st_ino
        entries = _list_entries(directory)[: _MAX_SEARCHED - count]
        count += len(entries)
        for path, is_directory in entries:
            if time.monotonic() > deadline:
                return
            if is_directory and path not in roots:
                pending.append((path, own_periods_ns))
            elif _is_changed_file(path, own_periods_ns):
                yield path


def _list_parents(paths: Iterable[bytes]) -> set[bytes]:
    """Return the directories above some paths, at any height."""
    parents = set()
    for path in paths:
        while (path := os.path.dirname(path)) not in parents:
            parents.add(path)
    return parents


def _seems_moved(directory: bytes, periods_ns: Iterable[tuple[int, int]]) -> bool:
    """Return whether a directory was moved in some periods. That changes its parent and itself, but no entry."""
    try:
        status = posix.stat(directory)
        parent = posix.stat(directory + b"/..")
    except OSError:
        return False
    changed_ns = status.st_ctime_ns
    if changed_ns == status.st_mtime_ns or parent.st_mtime_ns < changed_ns - FILE_CLOCK_NS:
        return False
    return any(start < changed_ns < end for start, end in periods_ns)


def _is_changed_file(path: bytes, periods_ns: Iterable[tuple[int, int]]) -> bool:
    """Return whether a file, or the link to it, was last changed in some periods."""
    try:
        link = posix.lstat(path)  # a recorder wraps the functions of os
        file = posix.stat(path) if stat.S_ISLNK(link.st_mode) else link
    except OSError:
        return False
    changed_ns = max(link.st_ctime_ns, file.st_ctime_ns)
    return stat.S_ISREG(file.st_mode) and any(start < changed_ns < end for start, end in periods_ns)


def _list_entries(directory: bytes) -> list[tuple[bytes, bool]]:
    """Return the paths that are searched in a directory, and whether each is a directory."""
    try:
        if is_environment(os.fsdecode(directory)):  # its packages are compared by their versions
            return []
        return [
            (entry.path, entry.is_dir(follow_symlinks=False))
            for entry in os.scandir(directory)
            if not (entry.name.startswith(b".") or entry.name.endswith(_UNSEARCHED_SUFFIXES))
        ]
    except OSError:
        return []
