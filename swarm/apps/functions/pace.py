"""The size of a group of short calls, for ``Pool.map`` and the drop-ins. ``docs/reference/groups.md`` has the rules."""

from __future__ import annotations

import collections
import math
from typing import Final

import attrs

#: A group may take this much longer than expected, so it gets that much less than an equal share of the waiting calls.
OVERRUN: Final = 1.5
MIN_GROUP_S: Final = 0.1
#: A task costs the root and the program about this long, so spreading less work than that gains nothing.
TASK_S: Final = 0.015
#: Sizes follow the median of this many tasks, which a slow worker or a new process does not move.
_SAMPLES: Final = 15
_MAX_CALLS: Final = 4000
#: A process may idle for a round trip after each task.
_ROUND_TRIPS_PER_GROUP: Final = 20
_MAX_GROUP_S: Final = 5.0
#: A few quick calls say little about the others, so each result adds only this many to a group.
_GROWTH: Final = 4
#: Groups stop shrinking at one round trip, or at this many calls if that is less.
_LAST_CALLS: Final = 8


@attrs.define
class Pace:
    """The recent duration of one function's calls, and the largest group that its results justify."""

    call_s: float = 0.0
    last_s: float = 0.0
    max_calls: int = 1
    has_only_failed: bool = False
    _samples: collections.deque[float] = attrs.field(factory=lambda: collections.deque(maxlen=_SAMPLES))

    def record(self, sent: int, ran: int, took_s: float | None) -> None:
        if took_s:
            self._samples.append(took_s / ran)
            self.call_s = sorted(self._samples)[(len(self._samples) - 1) // 2]
            self.last_s = took_s / ran
        self.has_only_failed = not self.call_s
        self.max_calls = 2 * ran if ran < sent else min(_MAX_CALLS, self.max_calls + _GROWTH * ran)

    def choose_size(self, waiting: float, processes: int, round_trip_s: float, idle: int = 0) -> int:
        """Return the size of the next group. The last ones shrink, so that all processes finish together.

        Args:
            waiting: The number of calls.
            processes: The number of the processes that share them.
            round_trip_s: See ``Lane``.
            idle: The number of those processes that have no group.
        """
        if not self.call_s:
            return 1
        if idle > 0 and waiting / idle * self.call_s <= MIN_GROUP_S + round_trip_s:  # a small map takes one round trip
            return min(self.max_calls, max(math.ceil(waiting / idle), round(TASK_S / self.call_s)))
        group_s = min(_MAX_GROUP_S, max(MIN_GROUP_S, _ROUND_TRIPS_PER_GROUP * round_trip_s))
        share = max(waiting / (OVERRUN * processes), min(_LAST_CALLS, round_trip_s / self.call_s))
        return max(1, round(min(self.max_calls, group_s / self.call_s, share)))

    def choose_limit_s(self, size: int) -> float:
        """Return the time after which a group of this many calls should leave the rest to others."""
        return max(MIN_GROUP_S, OVERRUN * size * self.call_s)
