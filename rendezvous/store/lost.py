"""Blocks that the store has lost come back from the peers that still have them: a worker keeps what it made.

What a reader asks for and a result names was here once, so its absence is a loss: a deleted file, a damaged disk. What
comes is checked against its CID and kept again. A search costs every connected peer a question, so few run at once, and
what nobody had isn't looked for again for a while.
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

__all__ = ["LostBlocks"]

log = structlog.get_logger()

#: Searches that run at once; the door waits for them, and has other things to do.
AT_ONCE: Final = 4
#: What nobody had isn't looked for again so soon, seconds; of so many blocks that is remembered.
NOWHERE_FOR_S: Final = 10.0
MAX_NOWHERE: Final = 10_000


class LostBlocks:
    """Brings back what one store has lost.

    Args:
        store: who has lost something; what is found is put there.
        find: gets those of some blocks that a peer has, each checked.
        clock: monotonic seconds.
    """

    def __init__(
        self,
        store: RootStore,
        find: Callable[[Collection[Cid]], Awaitable[Mapping[Cid, bytes]]],
        *,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._store = store
        self._find = find
        self._clock = clock
        self._room = asyncio.Semaphore(AT_ONCE)
        self._nowhere: FIFOCache[Cid, float] = FIFOCache(MAX_NOWHERE)

    async def recover(self, cids: Collection[Cid]) -> Mapping[Cid, bytes]:
        """Those of these lost blocks that a peer still has; they are in the store again, where it has room."""
        async with self._room:
            here = await self._store.get_many(cids)  # somebody may have asked for the same
            wanted = [cid for cid in cids if cid not in here and self._nowhere.get(cid, 0.0) <= self._clock()]
            if not wanted:
                return here
            found = await self._find(wanted)
            self._note_nowhere([cid for cid in wanted if cid not in found])
            if found:
                await self._keep(found)
            return {**here, **found}

    def _note_nowhere(self, cids: Collection[Cid]) -> None:
        for cid in cids:
            self._nowhere[cid] = self._clock() + NOWHERE_FOR_S
        if cids:
            log.warning(
                "blocks_lost", blocks=len(cids), such_as=next(iter(cids)), reason="nobody who is there has them"
            )

    async def _keep(self, found: Mapping[Cid, bytes]) -> None:
        try:
            await self._store.put_many(found.items())
        except SwarmError as fault:  # it is full, or away: whoever asks has them all the same
            log.warning("blocks_not_kept", blocks=len(found), reason=str(fault))
        else:
            log.info("blocks_recovered", blocks=len(found), such_as=next(iter(found)))
