"""The measurement of the load that workers put on this root. The rules are in ``rendezvous.ledger.policy.load``."""

from __future__ import annotations

import contextlib
import math
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Final

from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.policy.load import compute_report_after_s, must_postpone_claim

#: The period over which grants are counted. It spans several delayed polls of each worker.
WINDOW_S: Final = 2.0
#: After a task in another tier than the default, more are expected for this long.
PRIORITY_WORK_S: Final = 60.0
#: A root that has finished no request for this long is stuck, not slow, and its workers should try another.
STUCK_S: Final = 10.0


class LoadMeter:
    """The recent grants of each worker, and the requests that the root is working on."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._grants: Counter[WorkerRef] = Counter()
        #: The jobs that had a backlog in this window, and in the previous one.
        self._backlogs: set[str] = set()
        self._previous_backlogs: set[str] = set()
        self._counted_since = clock()
        self._rates: list[float] = []
        self._priority_work_until = -math.inf
        self._report_after_s = 0.0
        self._in_progress = 0
        #: The duration of the latest request.
        self._latency_s = 0.0
        self._finished_at = -math.inf

    @property
    def report_after_s(self) -> float:
        """The time for which workers should collect results, or 0 if the root is not loaded."""
        self._close_window()
        return self._report_after_s

    def is_overloaded(self, *, postponed_s: float = 0.0) -> bool:
        return must_postpone_claim(self._in_progress, latency_s=self._latency_s, postponed_s=postponed_s)

    def record_backlog(self, job: str) -> None:
        self._close_window()
        self._backlogs.add(job)

    def has_backlog(self, job: str) -> bool:
        self._close_window()
        return job in self._backlogs or job in self._previous_backlogs

    def record_grants(self, worker: WorkerRef, count: int) -> None:
        """Count grants whose reports can wait."""
        self._close_window()
        if count:
            self._grants[worker] += count

    def record_priority_work(self) -> None:
        """Record that a task is ready in another tier than the default."""
        self._priority_work_until = self._clock() + PRIORITY_WORK_S
        self._update()

    @contextlib.contextmanager
    def track_request(self) -> Iterator[None]:
        """Count a poll or an upload while it is in progress."""
        self._in_progress += 1
        started_at = self._clock()
        try:
            yield
        finally:
            self._in_progress -= 1
            self._finished_at = self._clock()
            self._latency_s = self._finished_at - started_at

    @contextlib.contextmanager
    def suspend_request(self) -> Iterator[None]:
        """Stop counting a tracked request while it waits for something that other requests do not need."""
        self._in_progress -= 1
        try:
            yield
        finally:
            self._in_progress += 1

    def is_making_progress(self) -> bool:
        return self._clock() - self._finished_at < STUCK_S

    def _close_window(self) -> None:
        elapsed_s = self._clock() - self._counted_since
        if elapsed_s >= WINDOW_S:
            is_recent = elapsed_s < 2 * WINDOW_S
            self._rates = [count / elapsed_s for count in self._grants.values() if is_recent]
            self._previous_backlogs = self._backlogs if is_recent else set()
            self._grants, self._backlogs = Counter(), set()
            self._counted_since += elapsed_s
            self._update()

    def _update(self) -> None:
        has_priority_work = self._clock() < self._priority_work_until
        self._report_after_s = compute_report_after_s(self._rates, has_priority_work=has_priority_work)
