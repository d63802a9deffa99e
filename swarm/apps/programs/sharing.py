"""The rules by which the own lane shares calls with workers. ``docs/reference/placement.md`` explains them."""

from __future__ import annotations

import time
from typing import Final

from swarm.apps.programs.lanes.base import Group

#: Reaching the workers takes about a second, so a new program does that only if more than this much work is waiting.
_FIRST_BACKLOG_S: Final = 2.0
#: Once workers are ready, or the program has run for that long, less is enough.
_MIN_BACKLOG_S: Final = 0.3
#: A program that has run for this long may consist of many short maps, as a sampler does, so even less is enough.
_LONG_RUN_S: Final = 30.0
_LONG_RUN_BACKLOG_S: Final = 0.05
#: A worker is late once it has taken this many times as long as expected.
_LATE_FACTOR: Final = 1.5
#: Own processes may idle for this share of the time that ``python`` would take, in case workers are about to finish.
_IDLE_SHARE: Final = 0.03
#: They may also use up this share of the time that workers have saved.
_SAVED_SHARE: Final = 0.5

_started_at: Final = time.monotonic()


def is_worth_connecting(backlog_s: float, sending_s: float) -> bool:
    """Decide on a job. A program that has run for long will probably also have further calls.

    Args:
        backlog_s: The time for which the waiting calls would occupy the own lane.
        sending_s: The time that sending their globals would take.
    """
    elapsed_s = time.monotonic() - _started_at
    min_backlog_s = _MIN_BACKLOG_S if elapsed_s < _LONG_RUN_S else _LONG_RUN_BACKLOG_S
    return backlog_s > min_backlog_s and max(backlog_s, elapsed_s) > _FIRST_BACKLOG_S + sending_s


def is_worth_offering(backlog_s: float, round_trip_s: float) -> bool:
    """Return whether a worker would start the last waiting call before the own lane does."""
    return backlog_s > 2 * round_trip_s


def is_late(group: Group, call_s: float, round_trip_s: float, *, queued: int) -> bool:
    """Return whether a worker should have finished a group. Up to ``queued`` others may have been before it."""
    expected_s = (1 + queued) * len(group.calls) * call_s + round_trip_s
    return time.monotonic() - group.sent_at > _LATE_FACTOR * expected_s + _MIN_BACKLOG_S


class Patience:
    """The time for which idle own processes may wait for workers, instead of starting their calls again.

    A call that has started here cannot be undone, so the worker's result is then lost, however soon it arrives.
    Waiting is often faster, but is limited so that the program is never noticeably slower than with ``python``.
    """

    def __init__(self) -> None:
        self._left_s = 0.0
        self._idle_at: float | None = None

    def add_work(self, own_s: float, *, is_elsewhere: bool) -> None:
        """Note some finished calls, and the time for which they occupy the whole own lane."""
        self._left_s += own_s * (_SAVED_SHARE if is_elsewhere else _IDLE_SHARE)

    def stop(self) -> None:
        """Note that no own process is waiting."""
        if self._idle_at is not None:
            self._left_s -= time.monotonic() - self._idle_at
            self._idle_at = None

    def may_wait(self, group: Group, own_s: float, worker_s: float) -> bool:
        """Return whether to leave a group with its worker for now, given its duration on each lane."""
        now = time.monotonic()
        age_s = now - group.sent_at
        # The worker may first have had another group.
        if worker_s - age_s > own_s or age_s > (1 + _LATE_FACTOR) * worker_s + _MIN_BACKLOG_S:
            return False
        self._idle_at = self._idle_at or now
        return now - self._idle_at < self._left_s + _IDLE_SHARE * own_s
