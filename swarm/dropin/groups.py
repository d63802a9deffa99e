"""The division of waiting calls into groups. ``docs/reference/groups.md`` has the rules."""

from __future__ import annotations

import collections
import itertools
import statistics
from typing import Final

import attrs

from swarm.content.call_values import MAX_VALUE_BYTES
from swarm.dropin.lanes.base import Group, Lane
from swarm.dropin.lanes.calls import Call
from swarm.dropin.pickles.parts import MAX_INLINE_PART_BYTES, MAX_PARTS, Part

__all__: list[str] = []

#: A group may take this much longer than expected, so it gets that much less than an equal share of the waiting calls.
_OVERRUN: Final = 1.5
#: Sizes follow the median of this many tasks, which a slow worker or a new process does not move.
_SAMPLES: Final = 15
_MAX_CALLS: Final = 4000
#: A process may idle for a round trip or two after each task.
_ROUND_TRIPS_PER_GROUP: Final = 80
_MIN_GROUP_S: Final = 0.1
_MAX_GROUP_S: Final = 5.0
#: A few quick calls say little about the others, so each result adds only this many to a group.
_GROWTH: Final = 4
#: Groups stop shrinking at two round trips, or at this many calls if that is less.
_LAST_CALLS: Final = 8


@attrs.define
class Pace:
    """The recent duration of one function's calls, and the largest group that its results justify."""

    call_s: float = 0.0
    max_calls: int = 1
    has_only_failed: bool = False
    _samples: collections.deque[float] = attrs.field(factory=lambda: collections.deque(maxlen=_SAMPLES))

    def record(self, sent: int, ran: int, took_s: float | None) -> None:
        if took_s:
            self._samples.append(took_s / ran)
            self.call_s = statistics.median_low(self._samples)
        self.has_only_failed = not self.call_s
        self.max_calls = 2 * ran if ran < sent else min(_MAX_CALLS, self.max_calls + _GROWTH * ran)

    def choose_size(self, waiting: float, processes: int, round_trip_s: float) -> int:
        """Return the size of the next group. The last ones shrink, so that all processes finish together."""
        if not self.call_s:
            return 1
        group_s = min(_MAX_GROUP_S, max(_MIN_GROUP_S, _ROUND_TRIPS_PER_GROUP * round_trip_s))
        share = max(waiting / (_OVERRUN * processes), min(_LAST_CALLS, 2 * round_trip_s / self.call_s))
        return max(1, round(min(self.max_calls, group_s / self.call_s, share)))


def take_group(waiting: collections.deque[Call], pace: Pace, lane: Lane) -> Group:
    """Remove the first waiting calls, and return them as a group for a lane."""
    first = waiting[0]
    size = len(waiting)
    room_bytes = MAX_VALUE_BYTES // 2
    if not first.is_fixed:
        size = pace.choose_size(size, lane.size, lane.round_trip_s)
        room_bytes = MAX_INLINE_PART_BYTES * 3 // 4
        if pace.has_only_failed:  # one more failure then ends a whole chunk
            size = len(list(itertools.takewhile(lambda call: call.chunk == first.chunk, waiting)))
    calls: list[Call] = []
    uploads: set[Part] = set()
    for call in itertools.islice(waiting, size):
        room_bytes -= call.size_bytes
        if call.parts:
            uploads.update(part for part in call.parts if not part.inline_bytes)
        if calls and (room_bytes < 0 or len(uploads) > MAX_PARTS or not can_join(first, call)):
            break
        calls.append(call)
    for _ in calls:
        waiting.popleft()
    if first.is_fixed:
        return Group(calls, None)
    return Group(calls, max(_MIN_GROUP_S, _OVERRUN * len(calls) * pace.call_s))


def can_join(first: Call, other: Call) -> bool:
    if first.is_alone or other.is_alone or first.context is not other.context or not other.is_wanted:
        return False
    return first.chunk == other.chunk or not (first.is_fixed or other.is_fixed)
