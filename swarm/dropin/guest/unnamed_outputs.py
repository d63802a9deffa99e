"""The search for files that compiled code, a thread or a command has written without naming them.

If a task has a surplus of written bytes, every nearby file that has changed during it counts as its output. A resumed
run checks that these files add up to the surplus of the whole pool, because they may belong to any of its processes.
Moving, linking or creating a file needs no write, so a search for such files follows every task.
"""

from __future__ import annotations

import collections
import contextlib
import math
import os
import sys
import time
from collections.abc import Iterable
from typing import Final

from swarm.content.file_archive import digest_tail
from swarm.dropin.resuming.contents import MAX_TIME_SHARE
from swarm.dropin.resuming.records import Found, identify
from swarm.dropin.resuming.unseen import FILE_CLOCK_NS, iter_changed
from swarm.process.open_files import list_writable_files

__all__: list[str] = []

#: Most tasks have neither a surplus nor a command, and rarely an unnamed output. They get this part of the time.
_ROUTINE_SHARE: Final = 0.2


class OutputSearch:
    """The searches of this process. They take ``free_s``, and a share of its lifetime."""

    def __init__(self, free_s: float) -> None:
        self._created_at: Final = time.monotonic()
        self._free_s: Final = free_s
        self._spent_s = 0.0
        self._needed_s = 0.0
        #: The start of the first task that no complete search has followed, and the directories of all such tasks.
        self._since_ns = sys.maxsize
        self._directories: Final[set[str]] = set()
        #: One of those tasks has a surplus, or has run a command.
        self._has_surplus = False
        self._has_commands = False
        #: The inodes of the searched directories. The first map has those that the journal still lacks.
        self._inodes: Final[collections.ChainMap[bytes, int]] = collections.ChainMap({}, {})

    def take_inodes(self) -> dict[bytes, int]:
        """Return the inodes of the directories that searches have found new or replaced since the last call."""
        new, recorded = self._inodes.maps
        recorded.update(new)
        self._inodes.maps[0] = {}
        return dict(new)

    def search(
        self, directories: Iterable[str], started_ns: int, *, has_surplus: bool, has_commands: bool
    ) -> tuple[Found, bool]:
        """Return the files that have changed since a task began, and whether there was time to find them all."""
        self._since_ns = min(self._since_ns, started_ns - FILE_CLOCK_NS)
        self._directories.update(directories)
        self._has_surplus |= has_surplus
        self._has_commands |= has_commands
        started_at = time.monotonic()
        allowed_s = self._free_s + (started_at - self._created_at) * MAX_TIME_SHARE
        if not (self._has_surplus or self._has_commands):
            allowed_s *= _ROUTINE_SHARE
        deadline = started_at + allowed_s - self._spent_s
        found: Found = {}
        if deadline < started_at + self._needed_s:
            return found, False
        # These are outputs anyway, and reading one would release this process's locks on it.
        held = {os.fsencode(file.path) for file in list_writable_files()}
        held.update(map(os.path.realpath, (b"/dev/stdout", b"/dev/stderr")))
        for path in iter_changed(self._directories, [(self._since_ns, sys.maxsize)], self._inodes, deadline):
            if path in held:
                continue
            with contextlib.suppress(OSError):  # it was another task's temporary file
                identity = identify(path, math.inf)
                is_written = identity.size_bytes > 0 and identity.modified_ns >= self._since_ns
                if is_written and not self._has_surplus and not os.path.islink(path):
                    continue
                found[path] = identity, digest_tail(os.fsdecode(path), identity.size_bytes)
        ended_at = time.monotonic()
        self._spent_s += ended_at - started_at
        self._needed_s = 2 * (ended_at - started_at)
        if ended_at < deadline:
            self._since_ns = sys.maxsize
            self._directories.clear()
            self._has_surplus = False
            self._has_commands = False
        return found, ended_at < deadline
