"""Recovery of lost blocks from peers. Workers keep copies of the blocks that they produce.

If a result references a missing block, that block was deleted or corrupted. Recovered blocks are verified against their
CIDs and stored again. A search queries every connected peer, so concurrency is limited and misses are cached.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import Final

import structlog
from cachetools import FIFOCache

from rendezvous.store.port import RootStore
from swarm.errors import SwarmError
from swarm.model import Cid

log = structlog.get_logger()

#: Maximum concurrent searches. Each one holds up an API request.
MAX_CONCURRENT_SEARCHES: Final = 4
#: Lifetime and size of the cache of blocks that no peer had.
MISS_TTL_S: Final = 10.0
MAX_MISSES: Final = 10_000


async def _always() -> bool:
    return True


class LostBlocks:
    """Block recovery for one store.

    Args:
        store: The store to repair.
        find: A callback that fetches and verifies blocks from peers.
        may_save: A callback that returns whether recovered blocks may be stored again.
        clock: A monotonic clock.
    """

    def __init__(
        self,
        store: RootStore,
        find: Callable[[Collection[Cid]], Awaitable[Mapping[Cid, bytes]]],
        *,
        may_save: Callable[[], Awaitable[bool]] = _always,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._store = store
        self._find = find
        self._may_save = may_save
        self._clock = clock
        self._search_slots = asyncio.Semaphore(MAX_CONCURRENT_SEARCHES)
        self._misses: FIFOCache[Cid, float] = FIFOCache(MAX_MISSES)

    async def recover(self, cids: Collection[Cid]) -> Mapping[Cid, bytes]:
        """Return the blocks that could be recovered, and store them again if there is space."""
        async with self._search_slots:
            local = await self._store.get_many(cids)  # a concurrent call may have recovered them
            missing = [cid for cid in cids if cid not in local and self._misses.get(cid, 0.0) <= self._clock()]
            if not missing:
                return local
            recovered = await self._find(missing)
            self._record_misses([cid for cid in missing if cid not in recovered])
            if recovered and await self._may_save():
                await self._save(recovered)
            return {**local, **recovered}

    def _record_misses(self, cids: Collection[Cid]) -> None:
        for cid in cids:
            self._misses[cid] = self._clock() + MISS_TTL_S
        if cids:
            log.warning("blocks_lost", blocks=len(cids), such_as=next(iter(cids)), reason="no connected peer has them")

    async def _save(self, recovered: Mapping[Cid, bytes]) -> None:
        try:
            await self._store.put_many(recovered.items())
        except SwarmError as exc:  # the store is full or down; the caller still gets the blocks
            log.warning("blocks_not_kept", blocks=len(recovered), reason=str(exc))
        else:
            log.info("blocks_recovered", blocks=len(recovered), such_as=next(iter(recovered)))
