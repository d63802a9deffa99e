"""An in-memory queue, for tests and single-process programs.

Tasks are lost when the process exits. Use Redis or a root if they must survive.
"""

from __future__ import annotations

import heapq
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from typing import Final

import attrs

from swarm.model import Refusal, TaskId
from swarm.queue.port import (
    MAX_DELIVERIES,
    VISIBLE_S,
    Delivery,
    Gate,
    PollingQueue,
    QueueStats,
    as_task,
    export_line,
    lost,
    new_id,
)
from swarm.wire import NewTask

#: The deadline of a task that is not in flight.
NEVER: Final = float("inf")


@attrs.frozen(kw_only=True)
class DeadTask:
    """A task that has used up its attempts, with the reason for the last failure."""

    id: TaskId
    task: NewTask
    reason: str


@attrs.define(kw_only=True)
class _Entry:
    """A queued task. ``token`` identifies its current delivery."""

    id: TaskId
    task: NewTask
    deliveries: int = 0
    token: str | None = None
    visible_until: float = NEVER


class MemoryQueue(PollingQueue):
    """A ``Queue`` held in memory.

    Args:
        visible_s: the visibility timeout, in seconds.
        max_deliveries: the number of failed or expired deliveries after which a task becomes a dead letter.
        clock: a monotonic clock, in seconds.
    """

    def __init__(
        self,
        *,
        visible_s: float = VISIBLE_S,
        max_deliveries: int = MAX_DELIVERIES,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._visible_s: Final = visible_s
        self._max_deliveries: Final = max_deliveries
        self._clock: Final = clock
        self._gate = Gate("in memory")
        self._lock: Final = threading.Lock()
        self._tasks: Final[dict[TaskId, _Entry]] = {}
        #: A heap of (is a retry, negated priority, sequence number, ID).
        self._waiting: Final[list[tuple[bool, int, int, TaskId]]] = []
        self._in_flight: Final[dict[TaskId, _Entry]] = {}
        #: The task that owns each dedupe key, and the key's expiry time once the task is done.
        self._dedupe_keys: Final[dict[str, tuple[TaskId, float]]] = {}
        self._dead: Final[list[DeadTask]] = []
        self._pushed = 0
        self._done = 0

    def push(self, task: NewTask | str, *, task_id: TaskId | None = None) -> TaskId:
        self._gate.check()
        task, task_id = as_task(task), task_id or new_id()
        with self._lock:
            if task_id in self._tasks:
                return task_id
            if task.dedupe is not None:
                holder, expires_at = self._dedupe_keys.get(task.dedupe.key, ("", 0.0))
                if expires_at > self._clock():
                    return holder
                self._dedupe_keys[task.dedupe.key] = (task_id, NEVER)
            entry = self._tasks[task_id] = _Entry(id=task_id, task=task)
            self._enqueue(entry, retry=False)
        return task_id

    def _enqueue(self, entry: _Entry, *, retry: bool) -> None:
        self._pushed += 1
        heapq.heappush(self._waiting, (retry, -entry.task.priority, self._pushed, entry.id))

    def _take(self) -> Delivery | None:
        with self._lock:
            self._reap()
            if not self._waiting:
                return None
            entry = self._tasks[heapq.heappop(self._waiting)[-1]]
            entry.deliveries += 1
            entry.token = new_id()
            entry.visible_until = self._clock() + self._visible_s
            self._in_flight[entry.id] = entry
            return Delivery(
                id=entry.id,
                task=entry.task,
                deliveries=entry.deliveries,
                visible_s=self._visible_s,
                token=entry.token,
            )

    def _reap(self) -> None:
        now = self._clock()
        for entry in [entry for entry in self._in_flight.values() if entry.visible_until <= now]:
            self._requeue(entry, "worker_lost")

    def _requeue(self, entry: _Entry, reason: str | None) -> None:
        """End a delivery, and requeue or dead-letter its task. The caller must hold the lock."""
        del self._in_flight[entry.id]
        entry.token, entry.visible_until = None, NEVER
        if reason is None:
            entry.deliveries -= 1
        elif entry.deliveries >= self._max_deliveries:
            self._dead.append(DeadTask(id=entry.id, task=entry.task, reason=reason))
            del self._tasks[entry.id]
            if entry.task.dedupe is not None:
                self._dedupe_keys.pop(entry.task.dedupe.key, None)
            return
        self._enqueue(entry, retry=True)

    def _find_in_flight(self, delivery: Delivery) -> _Entry | None:
        """Return a delivery's task, or None if the delivery was lost. The caller must hold the lock."""
        self._gate.check()
        self._reap()
        entry = self._in_flight.get(delivery.id)
        return entry if entry is not None and entry.token == delivery.token else None

    def ack(self, delivery: Delivery) -> Refusal | None:
        with self._lock:
            entry = self._find_in_flight(delivery)
            if entry is None:
                return lost(delivery.id)
            del self._in_flight[entry.id], self._tasks[entry.id]
            if entry.task.dedupe is not None:
                self._dedupe_keys[entry.task.dedupe.key] = (entry.id, self._clock() + entry.task.dedupe.ttl_s)
            self._done += 1
        return None

    def nack(self, delivery: Delivery, *, reason: str | None = None) -> Refusal | None:
        with self._lock:
            entry = self._find_in_flight(delivery)
            if entry is None:
                return lost(delivery.id)
            self._requeue(entry, reason)
        return None

    def extend(self, delivery: Delivery) -> Refusal | None:
        with self._lock:
            entry = self._find_in_flight(delivery)
            if entry is None:
                return lost(delivery.id)
            entry.visible_until = self._clock() + self._visible_s
        return None

    def batch_submit(self, tasks: Iterable[NewTask | str]) -> list[TaskId]:
        return [self.push(task) for task in tasks]

    def export(self) -> Iterator[bytes]:
        self._gate.check()
        with self._lock:
            self._reap()
            pending = [self._tasks[item[-1]] for item in sorted(self._waiting)]
        return (export_line(entry.id, entry.task) for entry in pending)

    def stats(self) -> QueueStats:
        self._gate.check()
        with self._lock:
            self._reap()
            return QueueStats(
                pending=len(self._waiting),
                in_flight=len(self._in_flight),
                done=self._done,
                dead=len(self._dead),
            )

    def dead(self) -> list[DeadTask]:
        """Return the dead letters, oldest first."""
        with self._lock:
            return list(self._dead)
