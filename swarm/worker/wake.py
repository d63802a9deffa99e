"""A reusable change notification. Waiters recheck their own condition after each wake-up."""

from __future__ import annotations

import math
from typing import Final

import trio

#: Keeps continuous notifications from starving a waiter.
MAX_ROUNDS: Final = 4


class Wake:
    """An event that resets itself. There must be no checkpoint between checking a condition and ``wait``."""

    def __init__(self) -> None:
        self._event = trio.Event()

    def notify(self) -> None:
        """Wake all current waiters."""
        self._event.set()
        self._event = trio.Event()

    async def wait(self, timeout_s: float = math.inf) -> None:
        """Wait for the next notification or the timeout."""
        event = self._event
        with trio.move_on_after(timeout_s):
            await event.wait()

    async def debounce(self) -> None:
        """Yield until a scheduler round passes without a notification, for at most ``MAX_ROUNDS`` rounds."""
        for _ in range(MAX_ROUNDS):
            event = self._event
            await trio.lowlevel.checkpoint()
            if event is self._event:
                return
