"""The tasks that are briefly kept for one worker. ``rendezvous.api.dispatch.offers`` chooses them."""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable
from typing import Final

import attrs

from rendezvous.fleet.worker import Worker
from swarm.model import TaskId
from swarm.wire import Offer

#: A task offered to an idle worker is reserved for this long. Otherwise, a worker that happens to be reporting a result
#: would take it, and a small job would run on one worker while others stay idle.
RESERVED_S: Final = 0.1


@attrs.define
class PendingOffer:
    """An offer that awaits its claim. Until it is opened to all, only its worker can have the task."""

    offer: Offer
    worker: Worker
    expires_at: float
    is_open: bool = False


class PendingOffers:
    """The offers that await their claims, and the reservations that come with direct notices."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock: Final = clock
        self.by_task: Final[dict[TaskId, PendingOffer]] = {}
        #: The worker and expiry time of each task reservation, oldest first.
        self._reserved: dict[TaskId, tuple[Worker, float]] = {}

    def reserve(self, worker: Worker, tasks: Iterable[TaskId]) -> None:
        """Briefly reserve offered tasks for a worker, unless at least half of its slots are busy."""
        if 2 * worker.free > worker.slots:
            until = self._clock() + RESERVED_S
            self._reserved.update((task, (worker, until)) for task in tasks)

    def release(self, tasks: Iterable[TaskId]) -> None:
        """Drop the reservations of tasks that were granted to any worker."""
        for task in tasks:
            self._reserved.pop(task, None)

    def reserved(self, *, exclude: Worker) -> tuple[TaskId, ...]:
        """Return the tasks that are currently reserved for other workers."""
        now = self._clock()
        while self._reserved and next(iter(self._reserved.values()))[1] <= now:
            del self._reserved[next(iter(self._reserved))]
        return tuple(task for task, (worker, _) in self._reserved.items() if worker is not exclude)

    def find_withheld(self, worker: Worker) -> set[TaskId]:
        """Return the tasks that are on offer to other workers only."""
        return {task for task, pending in self.by_task.items() if pending.worker is not worker and not pending.is_open}

    def close_claimed(self, worker: Worker, claimed: Container[TaskId]) -> None:
        """Close the offers that a worker has answered, even in vain, or for which it has no room left."""
        for task, pending in list(self.by_task.items()):
            if pending.worker is worker and (task in claimed or worker.free == 0):
                del self.by_task[task]
