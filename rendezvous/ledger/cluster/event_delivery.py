"""Ordered, exactly-once delivery of events to listeners, whichever root committed them.

Event IDs are consecutive in commit order (see ``db.postgres``). A gap therefore means that another root committed
events, and these are read from the database first. Both the writer thread and the cluster's listener thread deliver
events, under a shared lock.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from typing import Final

import structlog

from rendezvous.ledger.models.ops import LedgerEvent
from swarm.errors import LedgerUnavailable

log = structlog.get_logger()

#: The maximum number of events per read and per delivery when catching up.
CHUNK: Final = 1_000

Deliver = Callable[[Sequence[LedgerEvent]], None]


class EventDelivery:
    """The listeners' position in the event history.

    Args:
        delivered: the ID of the event after which delivery starts.
        read: returns events in order, given an exclusive lower ID, an inclusive upper ID and a limit.
        deliver: passes events to the listeners' event loop without blocking.
    """

    def __init__(
        self, delivered: int, *, read: Callable[[int, int, int], Sequence[LedgerEvent]], deliver: Deliver
    ) -> None:
        self._delivered = delivered
        self._read: Final = read
        self._deliver: Final = deliver
        self._lock: Final = threading.Lock()
        self._announced = delivered
        self._is_deferred = False

    def defer_remote(self) -> None:
        """Leave other roots' events to the next ``committed`` call.

        They are announced just as this root gets the write lock. Reading them then would take the GIL from the writer.
        """
        self._is_deferred = True

    def committed(self, events: Sequence[LedgerEvent], deliver: Deliver) -> None:
        """Deliver a locally committed group's events, after any earlier events from other roots.

        Args:
            events: the group's events, in order.
            deliver: delivers these events together with the group's results.
        """
        with self._lock:
            if events and events[0].id > self._delivered + 1:
                self._catch_up(events[0].id - 1)
            new = [event for event in events if event.id > self._delivered]
            if new:
                self._delivered = new[-1].id
            deliver(new)
            self._is_deferred = False
            self._catch_up(self._announced)

    def deliver_remote(self, last: int) -> None:
        """Deliver other roots' events up to and including the ID ``last``."""
        self._announced = max(self._announced, last)
        if self._is_deferred or last <= self._delivered:
            return
        with self._lock:
            self._catch_up(last)

    def _catch_up(self, last: int) -> None:
        while self._delivered < last:
            try:
                missed = self._read(self._delivered, last, CHUNK)
            except LedgerUnavailable as exc:
                log.warning("events_postponed", after=self._delivered, reason=str(exc))
                return
            # Events can be missing if their tasks were archived in the meantime.
            self._delivered = missed[-1].id if len(missed) == CHUNK else last
            if missed:
                self._deliver(missed)
