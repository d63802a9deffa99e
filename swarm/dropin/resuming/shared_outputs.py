"""The record of what changes in the paths of ``--files`` while local calls run.

Compiled code can create, move or map a file there without any sign in its process. If such a change is later undone,
the files are as they were at the submission, and only this record shows that the calls' effects are lost.
"""

from __future__ import annotations

import math
import time
from typing import Final

from swarm.content.layout import find_root
from swarm.dropin.files.listing import DIRECTORY, Listing, Stamp
from swarm.dropin.files.tracking import LOCK, Tracker
from swarm.dropin.resuming.contents import MAX_TIME_SHARE
from swarm.dropin.resuming.history import History
from swarm.dropin.resuming.unseen import FILE_CLOCK_NS
from swarm.errors import ConfigurationError

__all__: list[str] = []

_INTERVAL_S: Final = 1.0
#: The listings may take this long besides their share of the pool's lifetime.
_FREE_S: Final = 0.5


class SharedOutputs:
    """The listings of one pool, whose tracker has the files at the last submission."""

    def __init__(self, tracker: Tracker, history: History) -> None:
        self._tracker: Final = tracker
        self._history: Final = history
        self._created_at: Final = time.monotonic()
        self._listed_at = -math.inf
        self._spent_s = 0.0
        self._has_results = False
        #: The number of the tracker's listings when the pool was last idle.
        self._listings = 0
        #: The versions that the journal has from the last listing. That of a deleted file is None.
        self._changes: dict[str, Stamp | None] = {}

    def note_result(self, running_since_ns: float) -> None:
        """List the files now and then, in case the program is killed. The other calls began after the given time."""
        self._has_results = True
        if time.monotonic() - self._listed_at > _INTERVAL_S and self._has_time() and LOCK.acquire(blocking=False):
            try:
                self._record(running_since_ns - FILE_CLOCK_NS)
            finally:
                LOCK.release()

    def note_idle(self) -> None:
        """List the files before the program continues. What it then writes with compiled code is no call's output."""
        # The tracker lists the files for each map, so one further listing is affordable however long it takes.
        if self._has_results and (self._has_time() or self._listings < self._tracker.listings):
            self._has_results = False
            self._listings = self._tracker.listings
            with LOCK:
                self._record(math.inf)

    def _has_time(self) -> bool:
        return self._spent_s < _FREE_S + (time.monotonic() - self._created_at) * MAX_TIME_SHARE

    def _record(self, created_before_ns: float) -> None:
        started_at = time.monotonic()
        layout = self._tracker.layout
        before = {path: stamp for path, stamp in self._tracker.stamps.items() if find_root(path, layout.writable)}
        try:
            stamps = Listing(layout, layout.writable, before).stamps
        except ConfigurationError:  # there are too many files, which a resumed run reports itself
            self._spent_s = math.inf
            return
        changes: dict[str, Stamp | None] = dict.fromkeys(before.keys() - stamps.keys())
        for path, stamp in stamps.items() - before.items():
            # A recent one may be the temporary file of a call that is about to be killed.
            changed_ns = time.time_ns() if stamp is DIRECTORY else stamp.changed_ns
            if path in before or changed_ns < created_before_ns:
                changes[path] = stamp
        versions = {path: stamps.get(path) for path in self._changes} | changes  # an earlier one may have been undone
        self._history.note_versions(dict(versions.items() - self._changes.items()))
        self._changes = changes
        self._listed_at = time.monotonic()
        self._spent_s += self._listed_at - started_at
