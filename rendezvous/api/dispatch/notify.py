"""Delivery of committed ledger events to worker sessions, event streams and metrics.

This runs on the event loop after each commit and never blocks. Gossip is sent by ``rendezvous.peer.announce``.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Sequence
from typing import Final

import attrs

from rendezvous.api.dispatch.event_buffer import EventStream
from rendezvous.api.metrics import OTHER, Metrics, known_reason
from rendezvous.fleet.registry import Fleet
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.models.ops import LedgerEvent
from swarm.model import Status, TaskId, Transition

#: Transitions that take a task away from its worker, which is notified immediately.
_CANCELLING: Final = frozenset({Transition.CANCEL, Transition.FAIL_BY_HAND, Transition.QUARANTINE})
#: Transitions that record a failed attempt.
_FAILED: Final = frozenset({Transition.RETRY, Transition.FAIL, Transition.EXPIRE_LEASE})
#: Transitions that wake no worker. Under load, most batches contain only these.
_QUIET: Final = frozenset({Transition.GRANT, Transition.RENEW, Transition.COMPLETE})


@attrs.define(kw_only=True, eq=False)
class Notifier:
    """The subscriber that forwards ledger events to sessions, streams and metrics.

    Args:
        ready: called with the events of tasks that became ready.
        tiers: the names of the configured tiers.
    """

    _fleet: Fleet
    _stream: EventStream
    _metrics: Metrics
    _on_ready: Callable[[Sequence[LedgerEvent]], None] = attrs.field(alias="ready")
    _tiers: Collection[str] = ()

    def publish(self, events: Sequence[LedgerEvent]) -> None:
        """Handle a batch of newly committed events."""
        self._stream.publish(events)
        transitions = Counter([event.move for event in events])
        for transition, count in transitions.items():
            self._metrics.count("swarm_ledger_events_total", count, move=transition.value)
        if Transition.GRANT in transitions:
            self._record_start_delays(events)
        if not transitions.keys() - _QUIET:
            return
        self._count_failures(events)
        cancelled: dict[WorkerRef, list[TaskId]] = defaultdict(list)
        for event in events:
            if event.move in _CANCELLING and event.worker is not None:
                cancelled[event.worker].append(event.task)
        for ref, tasks in cancelled.items():
            worker = self._fleet.get(ref)
            if worker is not None and worker.session is not None:
                worker.session.cancel(tuple(tasks))
        latest = {event.task: event for event in events}  # a task may be granted in the commit that accepts it
        ready = [event for event in latest.values() if event.to is Status.PENDING]
        if ready:
            self._on_ready(ready)

    def _record_start_delays(self, events: Sequence[LedgerEvent]) -> None:
        """Record the time to first grant of tasks that were ready on submission (the grant is their second event)."""
        for event in events:
            if event.move is Transition.GRANT and event.seq == 2:
                tier = event.tier if event.tier in self._tiers else OTHER
                self._metrics.observe("swarm_task_start_delay_seconds", event.at - event.submitted_at, tier)

    def _count_failures(self, events: Sequence[LedgerEvent]) -> None:
        for event in events:
            if event.move in _FAILED:
                self._metrics.count("swarm_attempts_failed_total", reason=known_reason(event.reason))
            if event.to is Status.FAILED:
                self._metrics.count("swarm_dead_letters_total", reason=known_reason(event.reason))
