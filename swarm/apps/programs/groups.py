"""The division of waiting calls into groups. ``docs/reference/groups.md`` has the rules."""

from __future__ import annotations

import collections
import itertools
import math
from collections.abc import Iterable
from typing import Final

from swarm.apps.functions.pace import MIN_GROUP_S, OVERRUN, TASK_S, Pace
from swarm.apps.programs.calls import Call
from swarm.apps.programs.lanes.base import Group
from swarm.apps.programs.pickles.parts import MAX_INLINE_PART_BYTES, MAX_PARTS, MIN_PART_BYTES, Part
from swarm.content.scalars import MAX_VALUE_BYTES

#: Without workers, the own lane cuts a chunk only so that a crash loses no more than this.
_OWN_GROUP_S: Final = 1.0
#: Each group carries its function again. For each byte of that, it should run for this long.
_S_PER_BYTE: Final = 1e-7
#: The own lane checks a group's shared objects in a fork, which takes some tens of milliseconds.
_MIN_CHECKED_GROUP_S: Final = 0.5
#: The check also loads those objects once, and pickles them three times.
_PASSES_PER_CHECK: Final = 4


def take_own_group(waiting: collections.deque[Call], pace: Pace, processes: int | None) -> Group:
    """Remove the first waiting calls, and return them as a group for the own lane.

    A group has calls of only one chunk, so no call waits for more than it would in a standard pool.

    Args:
        waiting: The calls.
        pace: That of their function on the own lane.
        processes: The number of processes on all lanes, or None if no workers can help.
    """
    first = waiting.popleft()
    if first.context.function is None or not (first.shared or (waiting and _follows(first, waiting[0]))):
        return Group([first], None)
    size = math.inf
    limit_s = None
    if _may_stop_early(first):
        min_s = _S_PER_BYTE * _count_own_bytes(first)
        if first.shared is not None:
            min_s = max(_MIN_CHECKED_GROUP_S, _PASSES_PER_CHECK * min_s)
        limit_s = max(min_s, _OWN_GROUP_S if processes is None else MIN_GROUP_S)
        if call_s := max(pace.call_s, pace.last_s):
            share = math.inf if processes is None else len(waiting) / (OVERRUN * processes)
            size = max(min_s / call_s, min(limit_s / call_s, max(share, TASK_S / call_s)))
        elif processes is not None and min_s < MIN_GROUP_S:
            size = 1
    return Group(_take_following(waiting, first, size), limit_s and OVERRUN * limit_s)


def _count_own_bytes(call: Call) -> int:
    """Return the size of the parts that an own group carries, whatever the number of its calls."""
    parts = (call.context.function, *call.parts) if call.shared is None else (*call.shared.parts, call.shared.items)
    return sum(part.size_bytes for part in parts if part is not None)


def _take_following(waiting: collections.deque[Call], first: Call, size: float) -> list[Call]:
    calls = [first]
    while waiting and (len(calls) + 1 <= size or _is_whole(first)) and _follows(calls[-1], waiting[0]):
        calls.append(waiting.popleft())
    return calls


def _follows(last: Call, other: Call) -> bool:
    """Return whether a call may join the group of another because they are in one chunk."""
    if last.chunk != other.chunk or not other.is_wanted:
        return False
    if last.shared is not None:
        return other.offset == last.offset + 1 and other.is_prepared
    return last.context.function is other.context.function


def _is_whole(call: Call) -> bool:
    """Return whether a call's group must have the rest of its chunk."""
    return call.is_fixed or (call.shared is not None and not call.shared.is_divisible)


def _may_stop_early(call: Call) -> bool:
    return not call.is_fixed and (call.shared is None or call.shared.is_divisible is not False)


def take_group(waiting: collections.deque[Call], pace: Pace, size: int) -> Group:
    """Remove the first waiting calls, and return them as a group for workers.

    The group has up to ``size`` calls, unless the program has chosen its size.
    """
    first = waiting[0]
    if pace.has_only_failed:  # one more failure then ends a whole chunk
        size = len(list(itertools.takewhile(lambda call: call.chunk == first.chunk, waiting)))
    min_s = 0.0
    if first.shared is not None:
        min_s = _S_PER_BYTE * sum(part.size_bytes for part in first.shared.parts)
        size = max(size, round(min_s / (pace.call_s or math.inf)))
    is_metered = first.shared is not None and first.shared.is_metered
    calls = _select(waiting, 1 if is_metered else size)
    for _ in calls:
        waiting.popleft()
    if not _may_stop_early(first):
        return Group(calls, None)
    if is_metered:  # the check follows the first call
        return Group(calls, 0.0)
    return Group(calls, max(min_s, pace.choose_limit_s(min(size, len(calls)))))


def take_last_group(waiting: collections.deque[Call]) -> Group:
    """Remove the last waiting call, or its chunk if the program has chosen that, and return it as a group."""
    calls = _select(reversed(waiting), 1)
    for _ in calls:
        waiting.pop()
    return Group(calls[::-1], None)


def _select(candidates: Iterable[Call], size: int) -> list[Call]:
    """Return the first candidates, as far as they fit in one task."""
    calls: list[Call] = []
    uploads: set[Part] = set()
    size_bytes = 0
    for call in candidates:
        size_bytes += call.size_bytes
        uploads.update(part for part in call.parts if part.size_bytes >= MIN_PART_BYTES)
        if calls:
            max_bytes = MAX_VALUE_BYTES // 2 if _is_whole(call) else MAX_INLINE_PART_BYTES * 3 // 4
            is_full = len(calls) >= size and not _is_whole(call)
            if is_full or size_bytes > max_bytes or len(uploads) > MAX_PARTS or not can_join(calls[-1], call):
                break
        calls.append(call)
    return calls


def can_start_elsewhere(call: Call) -> bool:
    """Return whether a group for workers may begin with a waiting call."""
    shared = call.shared
    if shared is None or shared.is_divisible:
        return True
    return call.is_next and shared.pending[-1].offset + 1 == shared.size  # the rest of its chunk has been prepared


def can_join(first: Call, other: Call) -> bool:
    is_available = other.is_wanted and not other.is_staying
    if first.is_alone or other.is_alone or first.context is not other.context or not is_available:
        return False
    if first.shared or other.shared:
        return _follows(first, other)
    return first.chunk == other.chunk or not (first.is_fixed or other.is_fixed)
