"""The outputs that a process keeps open or mapped between its calls, so that no call is seen to open them."""

from __future__ import annotations

import contextlib
import io
import logging
import math
import os
import weakref
from typing import Final

from swarm.apps.programs.guest.local_recorder import LocalRecorder, is_user_path
from swarm.apps.programs.resuming.records import Identity, identify
from swarm.ipfs.file_archive import digest_tail
from swarm.system.platform.processes import is_forked
from swarm.system.process.open_files import OpenFile, find_buffers, list_writable_files, stamp_open_files
from swarm.system.text.paths import show_path


class HeldFiles:
    """The files of this process.

    Args:
        recorder: Its recorder.
        journal: The path of the journal.
        started_ns: The start of the run.

    Attributes:
        tails: ``Witnessed.tails`` for the last task.
        inherited: The descriptors that the program has opened. It may be their only writer.
    """

    def __init__(self, recorder: LocalRecorder, journal: bytes, started_ns: int) -> None:
        self.tails: dict[bytes, tuple[int, bytes]] = {}
        self._recorder: Final = recorder
        self._started_ns: Final = started_ns
        self._ignored: Final = {os.path.realpath(path) for path in (os.fsdecode(journal), "/dev/stdout", "/dev/stderr")}
        #: The version of each file after the previous task.
        self._versions: dict[OpenFile, Identity] = {}
        self._stamp: object = None
        with contextlib.suppress(OSError):  # without /proc, end_task fails too, and no call is reused
            self._versions = self._list_versions()
        self.inherited: Final = {file for file in self._versions if file.descriptor is not None and is_forked()}
        self._buffers: Final[dict[OpenFile, weakref.WeakSet[io.IOBase]]] = {}

    def start_task(self) -> None:
        """Note the sizes of logs, and announce changing databases, in case the task is killed after a commit."""
        for file, version in self._versions.items():
            if file.is_appended:
                self._recorder.initial_sizes[os.fsencode(file.path)] = version.size_bytes
            elif self._is_database(file) and version.changed_ns >= self._started_ns:
                self._recorder.add_output(file.path, is_appended=False)

    def end_task(self, written: dict[bytes, Identity], *, has_surplus: bool) -> str | None:
        """Add the files to a task's outputs, and return the reason why it cannot be reused, if there is one.

        Args:
            written: The outputs.
            has_surplus: Its own process has written more than its known outputs explain.
        """
        before = self._versions
        stamp = stamp_open_files()
        if before or written or stamp != self._stamp:
            self._versions = self._list_versions()
            self._stamp = stamp
        self.tails = {}
        for file, version in (before | self._versions).items():
            if file in self.inherited and not (has_surplus and version != before.get(file)):
                continue
            name = os.fsencode(file.path)
            if file.is_appended:
                self._flush(file)
            elif version.changed_ns >= self._started_ns and not self._is_database(file):
                # Some data may still be in memory, and a new process may empty the file after it has been checked.
                return f"their process kept {show_path(file.path)} open for writing"
            written[name] = identify(name, math.inf)
            if file.is_appended:
                self.tails[name] = (written[name].size_bytes, digest_tail(file.path, written[name].size_bytes))
        return None

    def list_databases(self, written: dict[bytes, Identity]) -> list[bytes]:
        """Return the databases among some outputs that this run has changed."""
        changed = (path for path, version in written.items() if version.changed_ns >= self._started_ns)
        return [path for path in changed if self._is_database(OpenFile(os.fsdecode(path)))]

    def _list_versions(self) -> dict[OpenFile, Identity]:
        versions = {}
        for file in list_writable_files():
            if file.path not in self._ignored and is_user_path(file.path):
                version = identify(os.fsencode(file.path), math.inf)
                if self._has_data(file, version):
                    versions[file] = version
        return versions

    def _has_data(self, file: OpenFile, version: Identity) -> bool:
        if self._is_database(file):  # even a reader creates the index and an empty log
            return version.size_bytes > 0 and not file.path.endswith("-shm")
        return version.size_bytes >= 0  # otherwise, it is a device, or a temporary file without a name

    def _is_database(self, file: OpenFile) -> bool:
        """Return whether a file has only committed data. A rollback journal means that a transaction is open."""
        return file.path.removesuffix("-wal").removesuffix("-shm") in self._recorder.databases

    def _flush(self, file: OpenFile) -> None:
        """Write what calls have appended, because a kill would lose it."""
        if file in self.inherited:
            return  # its buffer may have a copy of the program's data
        if file not in self._buffers:
            self._buffers[file] = weakref.WeakSet(() if _is_log(file) else find_buffers(file.descriptor))
        for buffer in self._buffers[file]:
            with contextlib.suppress(ValueError):  # it has been closed
                buffer.flush()


def _is_log(file: OpenFile) -> bool:
    """Return whether a file belongs to a handler, which flushes each record."""
    return any(getattr(handler(), "baseFilename", None) == file.path for handler in vars(logging)["_handlerList"])
