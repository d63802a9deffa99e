"""A short-lived cache for asynchronously computed values."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Hashable
from typing import Any, Final, Generic, TypeVar

T = TypeVar("T")


class AsyncCache(Generic[T]):
    """A cache in which concurrent requests for a key share one computation. An exception is not cached.

    Args:
        ttl_s: The lifetime of a value, measured from the start of its computation.
        clock: A monotonic clock, in seconds.
    """

    def __init__(self, *, ttl_s: float, clock: Callable[[], float]) -> None:
        self._ttl_s: Final = ttl_s
        self._clock: Final = clock
        self._entries: Final[dict[Hashable, tuple[float, asyncio.Task[T]]]] = {}

    async def get(self, key: Hashable, make: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Return the cached or pending value for a key, calling ``make`` if there is none."""
        now = self._clock()
        for cached, (expiry, task) in list(self._entries.items()):
            if task.done() and (expiry <= now or task.cancelled() or task.exception()):
                del self._entries[cached]
        if key not in self._entries:
            self._entries[key] = now + self._ttl_s, asyncio.create_task(make())
        return await asyncio.shield(self._entries[key][1])

    def expire(self, key: Hashable, *, after_s: float) -> None:
        """Shorten the lifetime of a value, for example because it is provisional."""
        if key in self._entries:
            self._entries[key] = self._clock() + after_s, self._entries[key][1]

    def clear(self) -> None:
        self._entries.clear()
