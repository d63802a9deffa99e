"""The changes that a C library or a subprocess could have noticed, although no record says so."""

from __future__ import annotations

import collections
import contextlib
import itertools
import os
from collections.abc import Collection, Iterable, Iterator
from typing import Final

from swarm.content.file_uses import Use, build_key
from swarm.dropin.resuming.records import Record, Witnessed

__all__: list[str] = []

#: A search of the working directory ends after this many entries. It begins with the nearest ones.
MAX_SEARCHED: Final = 50_000
#: A directory that has one of these is an environment. Its packages are compared by their versions.
_ENVIRONMENT_MARKS: Final = frozenset({b"conda-meta", b"pyvenv.cfg"})
_CODE_SUFFIXES: Final = (b".py", b"__pycache__")


class FileKinds:
    """The kinds of the files that calls have had as their own inputs and outputs. A kind is a directory and a suffix.

    Nothing shows that a subprocess has failed to open a file, so it may have looked for any new one. A further file of
    a known kind is the exception, because that belongs to a further call.

    Args:
        paths: Those that earlier runs have had.
        own_keys: The keys that have counted for single calls.
    """

    def __init__(self, paths: Iterable[bytes], own_keys: Collection[int]) -> None:
        self._kinds: Final[set[tuple[bytes, bytes]]] = set()
        for path in paths:
            if all(build_key(use, path) not in own_keys for use in (Use.READ, Use.WRITTEN)):
                continue
            member = path
            while (kind := _find_kind(member)) not in self._kinds:  # each input may have its own directory
                self._kinds.add(kind)
                member = kind[0]

    def __contains__(self, path: bytes) -> bool:
        return _find_kind(path) in self._kinds


def _find_kind(path: bytes) -> tuple[bytes, bytes]:
    return os.path.dirname(path), os.path.splitext(path)[1]


def iter_recorded(records: Iterable[Record]) -> Iterator[bytes]:
    """Yield the paths that local tasks are known to have read or written."""
    for record in records:
        if isinstance(record, Witnessed):
            yield from record.written
            yield from (one.name for one in itertools.chain(record.read, *record.own.values()))


def iter_changed(directory: bytes, start_ns: int, end_ns: int) -> Iterator[bytes]:
    """Yield the files below a directory that were last changed between two times, apart from code and hidden ones."""
    pending = collections.deque([directory])
    count = 0
    while pending and count < MAX_SEARCHED:
        entries = _list_entries(pending.popleft())[: MAX_SEARCHED - count]
        count += len(entries)
        for entry in entries:
            with contextlib.suppress(OSError):  # it is a dangling link
                if entry.is_dir(follow_symlinks=False):
                    pending.append(entry.path)
                elif entry.is_file() and start_ns < entry.stat().st_ctime_ns < end_ns:
                    yield entry.path


def _list_entries(directory: bytes) -> list[os.DirEntry[bytes]]:
    try:
        entries = list(os.scandir(directory))
    except OSError:
        return []
    if any(entry.name in _ENVIRONMENT_MARKS for entry in entries):
        return []
    return [entry for entry in entries if not (entry.name.startswith(b".") or entry.name.endswith(_CODE_SUFFIXES))]
