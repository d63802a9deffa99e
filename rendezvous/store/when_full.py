"""Automatic garbage collection when the store is full.

A write that does not fit starts a rate-limited collection and waits briefly for it. Concurrent writes share that
collection. Recent blocks are kept because their results may not be recorded yet. If the collection cannot run or frees
too little, the write fails as usual.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Final

import structlog

from rendezvous.store.port import RootStore
from swarm.errors import SwarmError

log = structlog.get_logger()

#: Minimum interval. A collection scans every result, and an immediate repeat would free nothing more.
COLLECT_EVERY_S: Final = 600.0
#: Maximum time a write waits for a collection. Workers time out and retry an upload after 30 s.
WAIT_S: Final = 10.0

#: Deletes unreferenced blocks, and returns their count and total bytes.
_Collect = Callable[[], Awaitable[tuple[int, int]]]


@contextlib.asynccontextmanager
async def free_when_full(
    store: RootStore, collect: _Collect, *, clock: Callable[[], float] = time.monotonic
) -> AsyncIterator[RootStore]:
    """Make ``store`` call ``collect`` when it is full. A running collection is cancelled on exit."""
    collector = _Collector(collect, clock=clock)
    store.free_space = collector.free
    try:
        yield store
    finally:
        await collector.stop()


class _Collector:
    """See ``free_when_full``."""

    def __init__(self, collect: _Collect, *, clock: Callable[[], float]) -> None:
        self._collect = collect
        self._clock = clock
        self._collecting: asyncio.Task[None] | None = None
        self._collected_at: float | None = None

    async def free(self) -> bool:
        """Start or join a collection. Return True if it finished in time to retry the write."""
        if self._collecting is asyncio.current_task() is not None:  # the collection itself is storing a recovered block
            return False
        if self._collecting is None:
            if self._collected_at is not None and self._clock() - self._collected_at < COLLECT_EVERY_S:
                return False
            self._collecting = asyncio.create_task(self._run())
        done, _ = await asyncio.wait({self._collecting}, timeout=WAIT_S)
        return bool(done)

    async def _run(self) -> None:
        try:
            await self._collect()
        except SwarmError as exc:  # the triggering write fails, and a later one tries again
            log.warning("store_not_collected", reason=str(exc))
        finally:
            self._collected_at = self._clock()
            self._collecting = None

    async def stop(self) -> None:
        """Cancel the running collection, if any."""
        if (collecting := self._collecting) is not None:
            collecting.cancel()
            await asyncio.wait({collecting})  # a plain await would confuse its cancellation with ours
