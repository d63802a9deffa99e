"""A ring buffer of recent ledger events, shared by all event streams.

Each event is encoded once. A reader holds only a cursor, so slow readers use no extra memory. Events older than the
buffer are read from the ledger by ``requester.events``.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import Counter, deque
from collections.abc import Iterator, Sequence
from typing import Final

import attrs

from rendezvous.api.http.envelope import copy_as
from rendezvous.ledger.models.ops import LedgerEvent
from swarm.wire import EventView, encode

#: Keep-alive interval for idle streams.
PING_S: Final = 20.0
BUFFER_SIZE: Final = 10_000
#: Maximum events per chunk and per ledger read.
CHUNK_SIZE: Final = 500
#: Maximum open streams. Each costs a socket and a cursor.
MAX_READERS: Final = 512
#: Maximum open streams per API key, so that one client cannot take them all.
MAX_READERS_PER_KEY: Final = 32


def view_of(event: LedgerEvent | EventView) -> EventView:
    """Convert an event to its API representation."""
    return copy_as(EventView, event)


@attrs.define
class BufferedEvent:
    """A buffered event, encoded on first use."""

    id: int
    owner: str | None
    worker: str | None
    job: str | None
    task: str
    event: LedgerEvent | EventView
    _chunk: bytes | None = None

    @property
    def chunk(self) -> bytes:
        """The event in server-sent events format."""
        if self._chunk is None:
            view = view_of(self.event)
            self._chunk = b"id: %d\nevent: %s\ndata: %s\n\n" % (view.id, view.move.encode(), encode(view))
        return self._chunk


def _to_buffered(event: LedgerEvent) -> BufferedEvent:
    worker = event.worker.address if event.worker else None
    return BufferedEvent(event.id, event.owner, worker, event.job, event.task, event)


class EventStream:
    """The buffer of recent events and the readers waiting for more.

    Args:
        last_id: the ID of the ledger's latest event at startup.
    """

    def __init__(self, last_id: int) -> None:
        self._ring: deque[BufferedEvent] = deque(maxlen=BUFFER_SIZE)
        self._more: asyncio.Event = asyncio.Event()
        self._readers: Counter[bytes] = Counter()
        self.last_id = last_id

    @property
    def readers(self) -> int:
        """The number of open streams."""
        return self._readers.total()

    @contextlib.contextmanager
    def reading(self, key: bytes) -> Iterator[bool]:
        """Register a reader for the duration of the context. Yield False if a stream limit is reached."""
        if self.readers >= MAX_READERS or self._readers[key] >= MAX_READERS_PER_KEY:
            yield False
            return
        self._readers[key] += 1
        try:
            yield True
        finally:
            self._readers[key] -= 1
            self._readers += Counter()  # drops keys whose count is zero

    def publish(self, new: Sequence[LedgerEvent]) -> None:
        """Buffer newly committed events and wake the readers. Nothing is buffered if there are no readers."""
        if self._readers:
            self._ring.extend(_to_buffered(event) for event in new)
        else:
            self._ring.clear()
        self.last_id = new[-1].id if new else self.last_id
        self.wake()

    def wake(self) -> None:
        """Wake all waiting readers, for new events or for shutdown."""
        more, self._more = self._more, asyncio.Event()
        more.set()

    def covers(self, cursor: int) -> bool:
        """Return whether the buffer holds every event after the cursor."""
        return cursor >= self.last_id or (bool(self._ring) and self._ring[0].id <= cursor + 1)

    def after(self, cursor: int) -> list[BufferedEvent]:
        """Return up to ``CHUNK_SIZE`` events after the cursor."""
        events: list[BufferedEvent] = []
        for event in reversed(self._ring):
            if event.id <= cursor:
                break
            events.append(event)
        events.reverse()
        return events[:CHUNK_SIZE]

    def more(self) -> asyncio.Event:
        """Return an ``asyncio.Event`` that is set at the next commit."""
        return self._more
