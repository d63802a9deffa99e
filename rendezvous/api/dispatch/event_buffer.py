"""The newest events of the ledger, encoded once for all who read them.

They are kept in a ring; each reader has only a cursor, so that a slow one costs no memory. A cursor older than the ring
is served from the ledger (``events``).
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import Counter, deque
from collections.abc import Iterator, Sequence
from typing import Final

import attrs

from rendezvous.api.http.envelope import like
from rendezvous.ledger.models.ops import LedgerEvent
from swarm.wire import EventView, encode

#: A reader that nothing happens for is told so this often, seconds.
PING_S: Final = 20.0
RING: Final = 10_000
#: Events of one chunk, and of one read from the ledger.
CHUNK: Final = 500
#: All readers together; each is a socket and a cursor.
MAX_READERS: Final = 512
#: Of one key: nobody takes all the places.
MAX_READERS_A_KEY: Final = 32


def view_of(event: LedgerEvent | EventView) -> EventView:
    """An event as its owner and the operator see it."""
    return like(EventView, event)


@attrs.define
class Kept:
    """An event of the ring; encoded when the first reader wants it, for all of them."""

    id: int
    owner: str | None
    worker: str | None
    job: str | None
    task: str
    event: LedgerEvent | EventView
    _chunk: bytes | None = None

    @property
    def chunk(self) -> bytes:
        """The event as it is sent."""
        if self._chunk is None:
            view = view_of(self.event)
            self._chunk = b"id: %d\nevent: %s\ndata: %s\n\n" % (view.id, view.move.encode(), encode(view))
        return self._chunk


def _kept(event: LedgerEvent) -> Kept:
    worker = event.worker.address if event.worker else None
    return Kept(event.id, event.owner, worker, event.job, event.task, event)


class EventStream:
    """The newest events, encoded, and who waits for more.

    Args:
        last_id: the newest event of the ledger at start.
    """

    def __init__(self, last_id: int) -> None:
        self._ring: deque[Kept] = deque(maxlen=RING)
        self._more: asyncio.Event = asyncio.Event()
        self._readers: Counter[bytes] = Counter()
        self.last_id = last_id

    @property
    def readers(self) -> int:
        """How many streams are open."""
        return self._readers.total()

    @contextlib.contextmanager
    def reading(self, key: bytes) -> Iterator[bool]:
        """Take a place until the context is left; False where there is none."""
        if self.readers >= MAX_READERS or self._readers[key] >= MAX_READERS_A_KEY:
            yield False
            return
        self._readers[key] += 1
        try:
            yield True
        finally:
            self._readers[key] -= 1
            self._readers += Counter()  # drops those without streams

    def take(self, new: Sequence[LedgerEvent]) -> None:
        """Keep what was just committed, and wake who waits; while nobody reads, the ledger has it for who comes."""
        if self._readers:
            self._ring.extend(_kept(event) for event in new)
        else:
            self._ring.clear()
        self.last_id = new[-1].id if new else self.last_id
        self.wake()

    def wake(self) -> None:
        """Wake all waiting readers: there is more, or the root is stopping."""
        more, self._more = self._more, asyncio.Event()
        more.set()

    def covers(self, cursor: int) -> bool:
        """Whether all events after the cursor are in the ring."""
        return cursor >= self.last_id or (bool(self._ring) and self._ring[0].id <= cursor + 1)

    def after(self, cursor: int) -> list[Kept]:
        """Up to ``CHUNK`` events after the cursor."""
        found: list[Kept] = []
        for kept in reversed(self._ring):
            if kept.id <= cursor:
                break
            found.append(kept)
        found.reverse()
        return found[:CHUNK]

    def more(self) -> asyncio.Event:
        """Set at the next commit."""
        return self._more
