"""Recent counts of completed and failed tasks, for the dashboard's chart.

They are kept in memory, because a busy ledger has too many events to count on every page load. Every root of a cluster
receives all events, so each has the whole swarm's counts since it started.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final

from rendezvous.ledger.models.ops import LedgerEvent
from rendezvous.ledger.readers.activity import Finished
from swarm.model import Status

#: The number of intervals that are kept of each length.
STEPS: Final = 60
#: The lengths of the intervals. They cover five minutes, an hour and a day.
STEPS_S: Final = (5, 60, 1_440)


class ThroughputMeter:
    """Counts of finished tasks per interval, since the Unix time ``started_at``."""

    def __init__(self, started_at: float) -> None:
        self.started_at: Final = started_at
        #: Interval length → interval number since the epoch → counts.
        self._counts: Final[dict[int, dict[int, Finished]]] = {step_s: {} for step_s in STEPS_S}

    def handle_events(self, events: Sequence[LedgerEvent]) -> None:
        """Count a batch of newly committed events."""
        statuses = [event.to for event in events if event.to is not event.source]
        finished = Finished(statuses.count(Status.COMPLETED), statuses.count(Status.FAILED))
        if any(finished):
            self.add(finished, at=events[-1].at)

    def add(self, finished: Finished, *, at: float) -> None:
        for step_s, counts in self._counts.items():
            step = int(at // step_s)
            before = counts.get(step, Finished())
            counts[step] = Finished(before.completed + finished.completed, before.failed + finished.failed)
            if len(counts) > STEPS + 1:
                del counts[min(counts)]

    def read(self, step_s: int, *, until: float) -> tuple[float, list[Finished]]:
        """Return the start time and the counts of the ``STEPS`` intervals that lead up to a Unix time."""
        first = math.ceil(until / step_s) - STEPS
        return first * step_s, [self._counts[step_s].get(first + n, Finished()) for n in range(STEPS)]
