"""The schedule for advertising local content in the DHT, without I/O.

Recent results are the most requested, so new CIDs are advertised newest first, and the oldest are evicted. Refreshes
take priority over new CIDs, because a busy worker's records would otherwise expire.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import Final

import trio

from swarm.model import Cid

#: At one CID every five seconds, a full pass takes 22 minutes and ends before the first refresh is due.
MAX_PROVIDED: Final = 256
#: Well within ``patches.dht.PROVIDER_TTL_S``, which is 30 minutes. Kubo retains records for longer.
REFRESH_INTERVAL_S: Final = 1500.0
#: A worker that adds this many CIDs per interval can advertise at most 5% of them, and evicts each within about a
#: minute. These records would be its largest peer-to-peer cost, so it sends one per ``MAX_BUSY_INTERVALS``.
BUSY_CIDS: Final = 20
MAX_BUSY_INTERVALS: Final = 6


class Provided:
    """A bounded set of CIDs to advertise."""

    def __init__(self) -> None:
        #: The time of each CID's last advertisement, or None if it has not been advertised.
        self._advertised_at: OrderedDict[Cid, float | None] = OrderedDict()
        self._attempted: set[Cid] = set()
        self._removed: list[Cid] = []
        self._added = 0
        self._changed = trio.Event()

    def __len__(self) -> int:
        return len(self._advertised_at)

    def add(self, cid: Cid) -> None:
        """Start advertising a CID, evicting the oldest one if the set is full."""
        self._added += 1
        self._advertised_at.setdefault(cid, None)
        self._advertised_at.move_to_end(cid)
        if len(self._advertised_at) > MAX_PROVIDED:
            self.remove(next(iter(self._advertised_at)))
        self._changed.set()
        self._changed = trio.Event()

    def remove(self, cid: Cid) -> None:
        """Stop advertising a CID."""
        self._advertised_at.pop(cid, None)
        if cid in self._attempted:
            self._attempted.discard(cid)
            self._removed.append(cid)

    def pop_removed(self) -> list[Cid]:
        """Return the previously advertised CIDs that have been removed since the last call."""
        removed, self._removed = self._removed, []
        return removed

    def next_due(self, *, now: float) -> Cid | None:
        """Return the next CID to advertise, or None if none is due."""
        due = [(timestamp, cid) for cid, timestamp in self._advertised_at.items() if timestamp is not None]
        if due and (oldest := min(due))[0] + REFRESH_INTERVAL_S <= now:
            return oldest[1]
        return next((cid for cid in reversed(self._advertised_at) if self._advertised_at[cid] is None), None)

    def mark_advertised(self, cid: Cid, received: bool, *, now: float) -> None:
        """Record an advertisement. If no server received it, the CID remains due."""
        if cid not in self._advertised_at:  # removed in the meantime
            self._removed.append(cid)
            return
        self._attempted.add(cid)
        if received:
            self._advertised_at[cid] = now

    def mark_all_due(self) -> None:
        """Mark every CID as not yet advertised."""
        for cid in self._advertised_at:
            self._advertised_at[cid] = None

    async def pause(self, interval_s: float) -> None:
        """Wait one interval after an advertisement, or several while CIDs keep arriving quickly."""
        for _ in range(MAX_BUSY_INTERVALS):
            added_before = self._added
            await trio.sleep(interval_s)
            if self._added - added_before < BUSY_CIDS:
                return

    async def changed(self) -> None:
        """Wait until a CID is added."""
        await self._changed.wait()
