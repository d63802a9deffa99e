"""Hand the history to listeners: every event once, in order, whichever root committed it.

Event numbers rise by one in the order of commits (``postgres.py``), so what a number skips was committed elsewhere, and
is read from the database first. Both the writer thread and the one that listens to the other roots deliver; the one
that has the lock delivers all that is missing up to its own events.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from typing import Final

import structlog

from rendezvous.ledger.models.ops import LedgerEvent
from swarm.errors import LedgerUnavailable

__all__ = ["EventDelivery"]

log = structlog.get_logger()

#: Events of one read, and of one delivery, where another root wrote many.
CHUNK: Final = 1_000

Deliver = Callable[[Sequence[LedgerEvent]], None]


class EventDelivery:
    """Where the listeners are in the history.

    Args:
        delivered: the last event before the first that listeners are to get.
        read: events after the first number, up to the second, at most ``CHUNK``, in order.
        deliver: hands events to the loop of the listeners; never waits.
    """

    def __init__(
        self, delivered: int, *, read: Callable[[int, int, int], Sequence[LedgerEvent]], deliver: Deliver
    ) -> None:
        self._delivered = delivered
        self._read: Final = read
        self._deliver: Final = deliver
        self._lock: Final = threading.Lock()

    def committed(self, events: Sequence[LedgerEvent], deliver: Deliver) -> None:
        """Deliver what our own writer committed, after all that others committed before; then answer.

        Args:
            events: of one group, in order.
            deliver: hands over this group's events together with its answers.
        """
        with self._lock:
            if events and events[0].id > self._delivered + 1:
                self._catch_up(events[0].id - 1)
            new = [event for event in events if event.id > self._delivered]
            if new:
                self._delivered = new[-1].id
            deliver(new)

    def elsewhere(self, last: int) -> None:
        """Deliver what others committed, up to this event."""
        if last <= self._delivered:
            return
        with self._lock:
            self._catch_up(last)

    def _catch_up(self, last: int) -> None:
        while self._delivered < last:
            try:
                missed = self._read(self._delivered, last, CHUNK)
            except LedgerUnavailable as fault:
                log.warning("events_postponed", after=self._delivered, reason=str(fault))
                return
            # Where there is nothing, their tasks were archived meanwhile.
            self._delivered = missed[-1].id if len(missed) == CHUNK else last
            if missed:
                self._deliver(missed)
