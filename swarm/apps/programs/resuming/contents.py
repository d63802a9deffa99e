"""The digests of the files that calls have read, so that a file with new times can keep their results."""

from __future__ import annotations

import collections
import math
import threading
import time
from typing import Final

from swarm.apps.programs.resuming.journal import Journal
from swarm.apps.programs.resuming.records import MAX_DIGESTED_BYTES, Digested, Identity, identify
from swarm.content.file_uses import TaskUses, Use, list_covering_keys

#: Without ``--resume``, digests may take this long, and this share of the run's time.
FREE_DIGESTS_S: Final = 0.5
MAX_TIME_SHARE: Final = 0.03
#: The time is estimated, so that a busy machine does not record less.
_FILE_S: Final = 50e-6
DIGESTED_BYTES_PER_S: Final = 300_000_000


class Contents:
    """The digests of a journal, and of this run."""

    def __init__(self, journal: Journal, *, is_resumed: bool) -> None:
        self._journal: Final = journal
        self._lock: Final = threading.Lock()
        #: By the path and the stamp.
        self._digests: Final[dict[tuple[bytes, int, int, int, int], bytes | None]] = {}
        for record in journal.records:
            if isinstance(record, Digested):
                self._digests.update((_stamp(path, one), one.digest) for path, one in record.files.items())
        #: The paths that no call is known to have read, first without their keys and then by them.
        self._unindexed: Final[list[bytes]] = []
        self._unread: Final[dict[int, list[bytes]]] = collections.defaultdict(list)
        self._waiting: Final[collections.deque[bytes]] = collections.deque()
        self._started_at: Final = time.monotonic()
        self._left_s = math.inf if is_resumed else FREE_DIGESTS_S

    def add_path(self, path: bytes) -> None:
        self._unindexed.append(path)

    def add_uses(self, uses: TaskUses) -> None:
        """Digest the files that a task's calls have read, as far as there is time."""
        with self._lock:
            while self._unindexed:
                path = self._unindexed.pop()
                for key in list_covering_keys(Use.READ, path):
                    self._unread[key].append(path)
            for key in uses.iter_all_keys():
                if paths := self._unread.pop(key, None):
                    self._waiting.extend(paths)
            files: dict[bytes, Identity] = {}
            while self._waiting and self._left_s + (time.monotonic() - self._started_at) * MAX_TIME_SHARE > 0:
                path = self._waiting.popleft()
                identity = identify(path, math.inf)
                self._left_s -= _FILE_S
                if 0 <= identity.size_bytes <= MAX_DIGESTED_BYTES and _stamp(path, identity) not in self._digests:
                    self._left_s -= identity.size_bytes / DIGESTED_BYTES_PER_S
                    files |= self._digest(path, identity)
            if files:
                self._journal.add(Digested(files))

    def are_equal(self, path: bytes, old: Identity | None, new: Identity | None) -> bool:
        """Return whether two versions of a path are known to have the same content and permissions."""
        if old is None or new is None or (old.size_bytes, old.mode) != (new.size_bytes, new.mode):
            return False
        if old.matches(new):
            return True
        digest = old.digest or self._digests.get(_stamp(path, old))
        if digest is None:
            return False
        if new.digest is None and _stamp(path, new) not in self._digests and (files := self._digest(path, new)):
            self._journal.add(Digested(files))
        return digest == (new.digest or self._digests.get(_stamp(path, new)))

    def _digest(self, path: bytes, version: Identity) -> dict[bytes, Identity]:
        files = digest_version(path, version)
        if files:
            self._digests[_stamp(path, version)] = files[path].digest
        return files


def estimate_digest_s(version: Identity) -> float:
    return _FILE_S + version.size_bytes / DIGESTED_BYTES_PER_S


def digest_version(path: bytes, version: Identity) -> dict[bytes, Identity]:
    """Digest a version if the disk has it, and return that for the journal."""
    if not identify(path, math.inf).has_stamp(version):
        return {}
    identity = identify(path, 0)
    if not identify(path, math.inf).has_stamp(version):  # it has changed while it was being read
        return {}
    return {path: identity}


def _stamp(path: bytes, identity: Identity) -> tuple[bytes, int, int, int, int]:
    return path, identity.size_bytes, identity.modified_ns, identity.changed_ns, identity.inode
