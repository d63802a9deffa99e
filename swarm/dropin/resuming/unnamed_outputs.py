"""The search for files that compiled code, a thread or a command has written without naming them.

If a task has a surplus of written bytes, every nearby file that has changed during it counts as its output. A resumed
run checks that these files add up to the surplus of the whole pool, because they may belong to any of its processes.
A command can also move, link or create a file without a write, so such files count even without a surplus.
"""

from __future__ import annotations

import contextlib
import math
import os
import sys
import time
from collections.abc import Callable, Iterable
from typing import Final

from swarm.content.file_archive import digest_tail
from swarm.dropin.resuming.contents import MAX_TIME_SHARE
from swarm.dropin.resuming.records import Found, identify
from swarm.dropin.resuming.unseen import FILE_CLOCK_NS, iter_changed
from swarm.process.open_files import list_writable_files

__all__: list[str] = []

#: A process's searches may take this long besides their share of its lifetime, without and with ``--resume``.
_FREE_S: Final = 0.05
_FREE_RESUMED_S: Final = 1.0


class OutputSearch:
    """The searches of this process. ``digest`` gets the path and the size of each file that they find.

    Attributes:
        inodes: Those of the directories that they have reached.
    """

    def __init__(self, *, is_resumed: bool, digest: Callable[[str, int], bytes] = digest_tail) -> None:
        self.inodes: Final[dict[bytes, int]] = {}
        self._digest: Final = digest
        self._created_at: Final = time.monotonic()
        self._left_s = _FREE_RESUMED_S if is_resumed else _FREE_S
        self._needed_s = 0.0
        #: The start of the first task that no complete search has followed, and the directories of all such tasks.
        self._since_ns = sys.maxsize
        self._directories: Final[set[str]] = set()
        #: One of those tasks has a surplus.
        self._has_surplus = False

    def search(
        self, directories: Iterable[str], started_ns: int, *, has_surplus: bool, written_until_ns: int = 0
    ) -> tuple[Found, bool]:
        """Return the files that have changed since a task began, and whether there was time to find them all.

        Without a surplus, a written file counts only if it was last written before ``written_until_ns``.
        """
        self._since_ns = min(self._since_ns, started_ns - FILE_CLOCK_NS)
        self._directories.update(directories)
        self._has_surplus |= has_surplus
        started_at = time.monotonic()
        deadline = started_at + self._left_s + (started_at - self._created_at) * MAX_TIME_SHARE
        found: Found = {}
        if deadline < started_at + self._needed_s:
            return found, False
        # These are outputs anyway, and reading one would release this process's locks on it.
        held = {os.fsencode(file.path) for file in list_writable_files()}
        held.update(map(os.path.realpath, (b"/dev/stdout", b"/dev/stderr")))
        for path in iter_changed(self._directories, [(self._since_ns, sys.maxsize)], deadline, inodes=self.inodes):
            if path in held:
                continue
            with contextlib.suppress(OSError):  # it was another task's temporary file
                identity = identify(path, math.inf)
                is_written = identity.size_bytes > 0 and identity.modified_ns >= max(self._since_ns, written_until_ns)
                if is_written and not self._has_surplus and not os.path.islink(path):
                    continue
                found[path] = identity, self._digest(os.fsdecode(path), identity.size_bytes)
        ended_at = time.monotonic()
        self._left_s -= ended_at - started_at
        self._needed_s = 2 * (ended_at - started_at)
        if ended_at < deadline:
            self._since_ns = sys.maxsize
            self._directories.clear()
            self._has_surplus = False
        return found, ended_at < deadline
