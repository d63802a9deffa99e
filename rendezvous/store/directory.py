"""A root store backed by a local directory."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable
from typing import Final

from rendezvous.store.port import Content, Inline, RootStore, nothing_inline
from swarm.content.cid import is_raw
from swarm.model import Cid
from swarm.storage.blocks import ABANDONED_AFTER_S, BlockStore, Capacity

__all__ = ["DirectoryStore"]

#: Skip the existence check for blocks stored this recently, because it costs half as much as the write. Garbage
#: collection keeps such blocks because of their age.
RECENT_WRITE_S: Final = 30.0


class DirectoryStore(RootStore):
    """Blocks in the root's own directory."""

    is_local = True

    def __init__(self, blocks: BlockStore, *, inline: Inline = nothing_inline) -> None:
        super().__init__(inline=inline)
        self._blocks = blocks
        #: The size and cache expiry of recently stored raw blocks, oldest first.
        self._recent: dict[Cid, tuple[int, float]] = {}

    async def capacity(self) -> Capacity:
        return await asyncio.to_thread(self._blocks.capacity)

    async def delete(self, cid: Cid) -> bool:
        self._recent.pop(cid, None)
        return await asyncio.to_thread(self._blocks.delete, cid)

    async def collect(self, keep: Iterable[Cid], *, min_age_s: float = ABANDONED_AFTER_S) -> tuple[int, int]:
        self._recent.clear()
        return await asyncio.to_thread(lambda: self._blocks.collect(keep, min_age_s=min_age_s))

    async def _put(self, blocks: Collection[tuple[Cid, bytes]]) -> None:
        now = self._blocks.clock()
        await asyncio.to_thread(self._blocks.put_many, blocks)
        recent = self._recent
        while recent and next(iter(recent.values()))[1] <= now:
            del recent[next(iter(recent))]
        for cid, data in blocks:
            if is_raw(cid):
                recent.pop(cid, None)
                recent[cid] = len(data), now + RECENT_WRITE_S

    async def _get(self, cids: Collection[Cid]) -> dict[Cid, bytes]:
        return await asyncio.to_thread(self._blocks.get_many, cids)

    async def _missing(self, contents: Collection[Content]) -> list[Cid]:
        now = self._blocks.clock()
        uncached = []
        for cid, declared_bytes in contents:
            size_bytes, expires_at = self._recent.get(cid, (None, now))
            if declared_bytes not in (None, size_bytes) or not 0 < expires_at - now <= RECENT_WRITE_S:
                uncached.append((cid, declared_bytes))
        return await asyncio.to_thread(self._blocks.missing_of, uncached) if uncached else []
