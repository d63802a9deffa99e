"""The search for changes to the shared files between a program's submissions.

All files are listed for each map or burst of submissions. In between, only these are checked: the files that the
program has written through Python, those that finished calls have changed, and those that a call's arguments name.
"""

from __future__ import annotations

import collections
import contextlib
import functools
import math
import os
import sys
import threading
import time
import weakref
from collections.abc import Callable, Collection, Iterator
from typing import Any, Final

from swarm.apps.functions.file_events import (
    COMMAND_EVENTS,
    FILE_EVENTS,
    READING,
    WRITING_FLAGS,
    Operation,
    decode_event,
)
from swarm.apps.functions.privacy.listing import DIRECTORY, Listing, Stamp
from swarm.apps.programs.files.arguments import iter_paths
from swarm.content.layout import Layout, find_root
from swarm.system.platform.files import list_shared_mappings

#: A burst ends with a pause of this length, or of the time that a listing takes, if that is shorter.
_MAX_PAUSE_S: Final = 0.1
#: The files that were opened last may still be open, so they are checked for every call.
_RECENT_FILES: Final = 4

#: It is held while shared files are read or changed. All of a program's pools share them.
LOCK: Final = threading.RLock()
_trackers: Final[list[weakref.ref[Tracker]]] = []
_thread: Final = threading.local()


class Tracker:
    """The state of the shared files at a pool's last submission. See ``Listing`` for the attributes."""

    def __init__(self, layout: Layout) -> None:
        self.layout: Final = layout
        self.stamps: dict[str, Stamp] = {}
        self.withheld: dict[str, str] = {}
        #: Gets each shared path that the program is about to write.
        self.on_write: Callable[[str], None] = lambda _: None
        self._written: set[str] = set()
        self._recent: Final[collections.deque[str]] = collections.deque(maxlen=_RECENT_FILES)
        #: The paths that the calls of each map have changed.
        self._returned: Final[dict[object, set[str]]] = {}
        self._maps: Final[set[object]] = {None}
        self._mapped: frozenset[str] = frozenset()
        self._needs_listing = True
        self._listing_s = 0.0
        self._checked_at = -math.inf
        _install_hook()
        _trackers.append(weakref.ref(self, _trackers.remove))

    def find_changes(self, map_key: object, arguments: object) -> set[str]:
        """Update ``stamps`` for a call, and return the paths that have changed.

        Args:
            map_key: Identifies the call's map, or is None. The calls of one map do not depend on each other.
            arguments: The call's arguments.
        """
        written = self._written
        self._written = set()
        for key in [key for key in self._returned if key is None or key != map_key]:
            written |= self._returned.pop(key)
        has_paused = time.monotonic() - self._checked_at > min(self._listing_s, _MAX_PAUSE_S)
        if map_key not in self._maps or (map_key is None and has_paused):
            self._maps.add(map_key)
            self._needs_listing = True
        changed: set[str] = set()
        for path in {*written, *self._recent, *map(self.layout.resolve, iter_paths(arguments))}:
            changed |= self._check(path)
        if self._needs_listing:
            changed |= self.list_all()
            written |= self._take_mapped()
        self._checked_at = time.monotonic()
        # Two writes within one tick of the clock can leave the same stamp.
        return changed | {path for path in written if self.stamps.get(path, DIRECTORY) is not DIRECTORY}

    def request_listing(self) -> None:
        self._needs_listing = True

    def note_write(self, file: str, *, removes_directory: bool) -> None:
        path = self.layout.resolve(file)
        if find_root(path, self.layout.shared):
            with LOCK:
                self._needs_listing |= removes_directory
                self._written.add(path)
                self._recent.append(path)
                self.on_write(path)

    def note_returned(self, map_key: object, paths: Collection[str]) -> None:
        self._returned.setdefault(map_key, set()).update(paths)

    def list_all(self) -> set[str]:
        """Update all of ``stamps``, and return the paths that have changed."""
        self._needs_listing = False
        started_at = time.monotonic()
        listing = Listing(self.layout, self.layout.shared, self.stamps)
        changed = set()
        if listing.stamps != self.stamps:
            changed = {path for path, _ in listing.stamps.items() ^ self.stamps.items()}
        self.stamps = listing.stamps
        self.withheld = listing.withheld
        self._listing_s = time.monotonic() - started_at
        return changed

    def _take_mapped(self) -> frozenset[str]:
        """Return the files that the program may have changed through its memory, which leaves their stamps alone."""
        earlier = self._mapped
        self._mapped = list_shared_mappings()
        return earlier | self._mapped

    def _check(self, path: str) -> set[str]:
        root = find_root(path, self.layout.shared)
        if root is None or self._needs_listing:
            return set()
        while path != root and self.stamps.get(os.path.dirname(path)) is not DIRECTORY:
            path = os.path.dirname(path)
        old = self.stamps.get(path)
        if old is DIRECTORY:
            self._needs_listing |= not os.path.isdir(path)
            return set()
        listing = Listing(self.layout, [path])
        if listing.stamps.get(path) == old:
            return set()
        self.stamps.pop(path, None)
        self.stamps.update(listing.stamps)
        return {path, *listing.stamps}


@contextlib.contextmanager
def attribute_writes(map_key: object, paths: Collection[str]) -> Iterator[None]:
    """Hold the lock, and let this thread's writes to some paths count as those of a map's call."""
    with LOCK:
        for tracker in _list_trackers():
            tracker.note_returned(map_key, paths)
        _thread.is_applying = True
        try:
            yield
        finally:
            _thread.is_applying = False


def _list_trackers() -> list[Tracker]:
    return [tracker for reference in _trackers.copy() if (tracker := reference())]


@functools.cache
def _install_hook() -> None:
    sys.addaudithook(_audit)


def _audit(event: str, args: tuple[Any, ...]) -> None:
    if event not in FILE_EVENTS:
        if event in COMMAND_EVENTS and not getattr(_thread, "is_applying", False):
            _request_listings()
    elif (event != "open" or args[2] & WRITING_FLAGS) and not getattr(_thread, "is_applying", False):
        for operation, file in decode_event(event, args):
            _note_operation(operation, file)


def _note_operation(operation: Operation, file: str) -> None:
    if operation is Operation.LINK or (operation is Operation.MOVE and os.path.isdir(file)):
        _request_listings()
    elif operation not in READING and operation is not Operation.REMOVE_TREE:  # that ends with REMOVE_DIRECTORY
        for tracker in _list_trackers():
            with contextlib.suppress(OSError):  # the working directory is gone
                tracker.note_write(file, removes_directory=operation is Operation.REMOVE_DIRECTORY)


def _request_listings() -> None:
    for tracker in _list_trackers():
        tracker.request_listing()


os.register_at_fork(after_in_child=_trackers.clear)
os.register_at_fork(after_in_child=LOCK._at_fork_reinit)  # type: ignore[attr-defined]
