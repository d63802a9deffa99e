"""What is made once for all who ask for it within a moment."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Hashable
from typing import Any, Final, Generic, TypeVar

__all__ = ["Shared"]

T = TypeVar("T")


class Shared(Generic[T]):
    """Values by key, each kept for a moment.

    Args:
        for_s: for how long after it was asked for a value is good, seconds.
        clock: monotonic seconds.
    """

    def __init__(self, *, for_s: float, clock: Callable[[], float]) -> None:
        self._for_s: Final = for_s
        self._clock: Final = clock
        self._kept: Final[dict[Hashable, tuple[float, asyncio.Task[T]]]] = {}

    async def get(self, key: Hashable, make: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """The value of a key: the one that is there or being made, else a new one."""
        now = self._clock()
        for old in [one for one, (until, making) in self._kept.items() if until <= now and making.done()]:
            del self._kept[old]
        if key not in self._kept:
            self._kept[key] = now + self._for_s, asyncio.create_task(make())
        return await asyncio.shield(self._kept[key][1])

    def clear(self) -> None:
        """Make everything anew."""
        self._kept.clear()
