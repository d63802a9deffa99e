"""The records of the calls that run in place.

They serve ``--resume``, and name the files that a lost call has left, and those that this machine must look up again.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Iterable
from typing import Final

import msgspec

from swarm.apps.programs.hosts.link import LinkLost
from swarm.apps.programs.resuming.records import (
    LENGTH_BYTES,
    Begun,
    Digested,
    Opened,
    TaskKey,
    Witnessed,
    open_writer,
)
from swarm.system.text.paths import show_path

#: A host cannot add other records to the journal, because those have pickles.
_RECORDS: Final = msgspec.msgpack.Decoder(Begun | Digested | Opened | Witnessed)


class Effects:
    """The reader of one host's records. ``get_journal`` returns the path of the program's journal, if it has one."""

    def __init__(self, get_journal: Callable[[], str | None]) -> None:
        self._get_journal: Final = get_journal
        self._buffer: Final = bytearray()
        #: The files that each unfinished task has begun to write.
        self._unfinished: Final[dict[TaskKey, set[bytes]]] = {}

    @property
    def has_unfinished(self) -> bool:
        return bool(self._unfinished)

    def list_unfinished_files(self) -> list[str]:
        paths = {os.fsdecode(path) for paths in self._unfinished.values() for path in paths}
        return sorted(show_path(path) for path in paths if not os.path.isdir(path))

    def add(self, piece: bytes) -> None:
        self._buffer.extend(piece)
        while len(self._buffer) >= (end := LENGTH_BYTES + int.from_bytes(self._buffer[:LENGTH_BYTES])):
            try:
                record = _RECORDS.decode(self._buffer[LENGTH_BYTES:end])
            except msgspec.DecodeError:
                raise LinkLost("its record of the calls is damaged, perhaps because its disk is full") from None
            del self._buffer[:end]
            self._add_record(record)

    def _add_record(self, record: Begun | Digested | Opened | Witnessed) -> None:
        if isinstance(record, Begun):
            self._unfinished.setdefault(record.task, set())
            return
        if isinstance(record, Opened):
            self._unfinished.setdefault(record.task, set()).add(record.path)
        elif isinstance(record, Witnessed):
            refresh_paths({*self._unfinished.pop(record.task, ()), *record.written})
        if (journal := self._get_journal()) is not None:
            open_writer(os.fsencode(journal)).append(record)


def refresh_paths(paths: Iterable[bytes]) -> None:
    """Make this machine see the present state of some absolute paths, and of their directories. Nothing is changed.

    The kernel's caches of network file systems can hide another machine's changes for a minute.
    """
    stale = set()
    for path in paths:
        ancestor = path
        while ancestor not in stale:
            stale.add(ancestor)
            ancestor = os.path.dirname(ancestor)
    for path in sorted(stale):  # a directory precedes its members
        # FUSE looks a name up again before creating it. This always fails, because "/" cannot have a hard link.
        with contextlib.suppress(OSError, ValueError):
            os.link(b"/", path)
        # NFS asks its server whenever a file or a directory is opened. Opening a pipe or a device could affect it.
        if os.path.isdir(path) or os.path.isfile(path):
            with contextlib.suppress(OSError):
                os.close(os.open(path, os.O_RDONLY | os.O_NONBLOCK))
