"""The time that recording may take in a process, so that it does not slow a program down."""

from __future__ import annotations

from collections.abc import Callable
from time import monotonic
from typing import Final

from swarm.apps.programs.resuming.contents import MAX_TIME_SHARE

#: An estimate for the work on one event that is too short to measure.
EVENT_S: Final = 1.5e-6


class Budget:
    """Some seconds, and a share of the time in calls. It is charged CPU time, so a busy machine does not record less.

    Attributes:
        earned_s: That share so far.
        is_spent: The time has run out. That is final.
        on_spent: These are called when that happens.
    """

    def __init__(self, free_s: float) -> None:
        self.earned_s = 0.0
        self.is_spent = False
        self.on_spent: Final[list[Callable[[], object]]] = []
        self._left_s = free_s
        #: The time until which the current call has earned its share, or None between calls.
        self._counted_at: float | None = None

    def start_call(self) -> None:
        self._counted_at = monotonic()

    def end_call(self) -> None:
        self._earn(monotonic())
        self._counted_at = None

    def count_left_s(self) -> float:
        if self._counted_at is not None:
            self._earn(monotonic())
        return self._left_s + self.earned_s

    def spend(self, seconds: float) -> None:
        self._left_s -= seconds
        if self._left_s + self.earned_s < 0 and not self.is_spent and self.count_left_s() < 0:
            self.exhaust()

    def exhaust(self) -> None:
        self.is_spent = True
        while self.on_spent:
            self.on_spent.pop(0)()

    def _earn(self, now: float) -> None:
        if (counted_at := self._counted_at) is not None:
            self.earned_s += (now - counted_at) * MAX_TIME_SHARE
            self._counted_at = now
