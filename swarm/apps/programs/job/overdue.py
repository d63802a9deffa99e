"""The choice of the groups to split, because one of their calls takes far longer than the others, or never ends."""

from __future__ import annotations

import itertools
import math
from collections.abc import Iterable
from typing import Final

from swarm.apps.programs.lanes.base import Group

#: Groups are checked about once a second, so this is over at the second check.
_MIN_PATIENCE_S: Final = 0.75
#: The slow call starts again, so a duration that its function has already shown is no reason to split a group.
_OVERRUN_FACTOR: Final = 1.5
#: Each task has a cost, so a larger group is split in two rounds.
_MAX_PIECES: Final = 64


class OverdueGroups:
    """The progress of a job's groups. A worker reports nothing about a group until all of its calls have ended."""

    def __init__(self) -> None:
        self._started_at: dict[Group, float] = {}
        #: The longest time by which a finished group of each function has exceeded its limit.
        self._overruns_s: Final[dict[str, float]] = {}

    def record_result(self, group: Group, took_s: float) -> None:
        overrun_s = took_s - (group.limit_s or 0.0)
        self._overruns_s[group.name] = max(overrun_s, self._overruns_s.get(group.name, 0.0))

    def select(self, running: Iterable[Group], processes: int, *, now: float) -> list[Group]:
        """Return the groups to split. ``running`` is in the order of sending, so its first ones have processes."""
        self._started_at = {group: self._started_at.get(group, now) for group in itertools.islice(running, processes)}
        return [group for group, started_at in self._started_at.items() if now - started_at > self._find_limit_s(group)]

    def _find_limit_s(self, group: Group) -> float:
        if group.limit_s is None or group.calls[0].chunk == group.calls[-1].chunk:  # a standard pool would wait too
            return math.inf
        return group.limit_s + max(_MIN_PATIENCE_S, _OVERRUN_FACTOR * self._overruns_s.get(group.name, 0.0))


def list_separators(group: Group) -> range:
    """Return the indexes of the calls that must run alone. Those between them form smaller groups."""
    return range(0, len(group.calls), math.ceil(len(group.calls) / _MAX_PIECES))
