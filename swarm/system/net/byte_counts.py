"""The count of the bytes that pass through a worker's sockets, whichever library or feature uses them.

The counter is a context variable, so several workers can share one event loop.
"""

from __future__ import annotations

import contextvars
from collections.abc import Callable
from typing import Final

import attrs


@attrs.define
class ByteCounter:
    """The totals of both directions. ``on_bytes`` gets the size of each transfer."""

    received_bytes: int = 0
    sent_bytes: int = 0
    on_bytes: Callable[[int], None] = lambda _: None

    def add(self, received_bytes: int, sent_bytes: int) -> None:
        self.received_bytes += received_bytes
        self.sent_bytes += sent_bytes
        self.on_bytes(received_bytes + sent_bytes)


COUNTER: Final[contextvars.ContextVar[ByteCounter | None]] = contextvars.ContextVar("byte_counter", default=None)


def add_transfer(*, received_bytes: int = 0, sent_bytes: int = 0) -> None:
    """Count a transfer that did not use a trio socket. Call this from the event loop's thread."""
    if (counter := COUNTER.get()) is not None:
        counter.add(received_bytes, sent_bytes)
