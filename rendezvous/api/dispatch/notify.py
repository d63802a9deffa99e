"""What the ledger's events mean for those who are connected: nudges, cancels, event streams, counters.

Called on the loop after each commit; nothing here waits. Gossip is somebody else's (``rendezvous.announce``).
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Sequence
from typing import Final

from rendezvous.api.dispatch.event_buffer import EventStream
from rendezvous.api.metrics import OTHER, Metrics, known_reason
from rendezvous.fleet import Fleet
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import LedgerEvent
from swarm.model import Move, Status, TaskId

#: Moves that take a task from its holder, whoever it goes to; it is told at once.
_CALLED_OFF: Final = frozenset({Move.CANCEL, Move.FAIL_BY_HAND, Move.QUARANTINE})
#: How an attempt ends badly.
_FAILED: Final = frozenset({Move.RETRY, Move.FAIL, Move.EXPIRE_LEASE})
#: Moves that nobody has to be woken for: a group of them, as under load, is only counted.
_QUIET: Final = frozenset({Move.GRANT, Move.RENEW, Move.COMPLETE})


class Notifier:
    """Tells sessions and streams what was committed.

    Args:
        ready: called with the tasks that can be had now.
        tiers: the names of those that have a share of their own.
    """

    def __init__(
        self,
        *,
        fleet: Fleet,
        stream: EventStream,
        metrics: Metrics,
        ready: Callable[[Sequence[LedgerEvent]], None],
        tiers: Collection[str] = (),
    ) -> None:
        self._tiers = tiers
        self._ready = ready
        self._fleet = fleet
        self._stream = stream
        self._metrics = metrics

    def take(self, events: Sequence[LedgerEvent]) -> None:
        """Pass on what was just committed."""
        self._stream.take(events)
        moves = Counter([event.move for event in events])
        for move, number in moves.items():
            self._metrics.count("swarm_ledger_events_total", number, move=move.value)
        if Move.GRANT in moves:
            self._count_starts(events)
        if not moves.keys() - _QUIET:
            return
        self._count_failures(events)
        called_off: dict[WorkerRef, list[TaskId]] = defaultdict(list)
        for event in events:
            if event.move in _CALLED_OFF and event.worker is not None:
                called_off[event.worker].append(event.task)
        for ref, tasks in called_off.items():
            worker = self._fleet.get(ref)
            if worker is not None and worker.session is not None:
                worker.session.cancel(tuple(tasks))
        ready = [event for event in events if event.to is Status.PENDING]
        if ready:
            self._ready(ready)

    def _count_starts(self, events: Sequence[LedgerEvent]) -> None:
        """How long tasks waited for their first grant: theirs is the second event of those that were ready at once."""
        for event in events:
            if event.move is Move.GRANT and event.seq == 2:
                tier = event.tier if event.tier in self._tiers else OTHER
                self._metrics.observe("swarm_task_start_delay_seconds", event.at - event.submitted_at, tier)

    def _count_failures(self, events: Sequence[LedgerEvent]) -> None:
        for event in events:
            if event.move in _FAILED:
                self._metrics.count("swarm_attempts_failed_total", reason=known_reason(event.reason))
            if event.to is Status.FAILED:
                self._metrics.count("swarm_dead_letters_total", reason=known_reason(event.reason))
