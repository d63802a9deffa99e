"""The root's own directory as its store."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable
from typing import Final

from rendezvous.store.port import Content, Inline, RootStore, nothing_inline
from swarm.content.cid import is_raw
from swarm.model import Cid
from swarm.storage.blocks import ABANDONED_AFTER_S, BlockStore, Room

__all__ = ["DirectoryStore"]

#: A block that was put within this time isn't looked for on disk when a result names it: that costs half as much as its
#: put did. Whoever collects spares it by its date.
JUST_PUT_S: Final = 30.0


class DirectoryStore(RootStore):
    """Blocks in the root's own directory."""

    is_local = True

    def __init__(self, blocks: BlockStore, *, inline: Inline = nothing_inline) -> None:
        super().__init__(inline=inline)
        self._blocks = blocks
        #: Contents of one block that were put just now, the oldest first: their size, and until when that is.
        self._just_put: dict[Cid, tuple[int, float]] = {}

    async def room(self) -> Room:
        """See ``RootStore``."""
        return await asyncio.to_thread(self._blocks.room)

    async def delete(self, cid: Cid) -> bool:
        """See ``RootStore``."""
        self._just_put.pop(cid, None)
        return await asyncio.to_thread(self._blocks.delete, cid)

    async def collect(self, keep: Iterable[Cid], *, min_age_s: float = ABANDONED_AFTER_S) -> tuple[int, int]:
        """See ``RootStore``."""
        self._just_put.clear()
        return await asyncio.to_thread(lambda: self._blocks.collect(keep, min_age_s=min_age_s))

    async def _put(self, blocks: Collection[tuple[Cid, bytes]]) -> None:
        now = self._blocks.clock()
        await asyncio.to_thread(self._blocks.put_many, blocks)
        just_put = self._just_put
        while just_put and next(iter(just_put.values()))[1] <= now:
            del just_put[next(iter(just_put))]
        for cid, data in blocks:
            if is_raw(cid):
                just_put.pop(cid, None)
                just_put[cid] = len(data), now + JUST_PUT_S

    async def _get(self, cids: Collection[Cid]) -> dict[Cid, bytes]:
        return await asyncio.to_thread(self._blocks.get_many, cids)

    async def _missing(self, contents: Collection[Content]) -> list[Cid]:
        now = self._blocks.clock()
        others = []
        for cid, said_bytes in contents:
            size_bytes, until = self._just_put.get(cid, (None, now))
            if said_bytes not in (None, size_bytes) or not 0 < until - now <= JUST_PUT_S:
                others.append((cid, said_bytes))
        return await asyncio.to_thread(self._blocks.missing_of, others) if others else []
