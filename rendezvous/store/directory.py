"""Root stores backed by packs. Each operation takes one thread hop."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Container
from typing import Final, ParamSpec, TypeVar

from rendezvous.store.port import Content, Inline, RootStore, nothing_inline
from rendezvous.store.recent_blocks import RecentBlocks
from swarm.errors import MalformedInput
from swarm.ipfs.blocks import BlockStore, Capacity, FileStore
from swarm.ipfs.cid import verify_block
from swarm.ipfs.frames import CompressedBlock, decompress
from swarm.ipfs.pack_store import ABANDONED_AFTER_S
from swarm.model import Cid

#: Smaller frames are mostly pages, which are seldom read at once.
_MIN_RECENT_BYTES: Final = 128 * 1024

_P = ParamSpec("_P")
_T = TypeVar("_T")


class PackedStore(RootStore):
    """An asyncio adapter for a ``FileStore``."""

    def __init__(self, blocks: FileStore, *, inline: Inline = nothing_inline) -> None:
        super().__init__(inline=inline)
        self._blocks = blocks
        self._recent = RecentBlocks()

    async def _run(self, function: Callable[_P, _T], /, *args: _P.args, **kwargs: _P.kwargs) -> _T:
        return await asyncio.to_thread(function, *args, **kwargs)

    async def get_unverified(self, cid: Cid) -> bytes | None:
        block = await self._run(self._blocks.get_unverified, cid)
        try:
            return None if block is None else decompress(block.frame)
        except MalformedInput:
            return None

    async def delete(self, cid: Cid) -> bool:
        self._recent.take(cid)
        return await self._run(self._blocks.delete, cid)

    async def sweep(self, live: Container[Cid], *, min_age_s: float = ABANDONED_AFTER_S) -> tuple[int, int]:
        self._recent.clear()
        return await self._run(self._blocks.sweep, live, used_before=self._blocks.clock() - min_age_s)

    async def compact(self) -> int:
        return await self._run(self._blocks.compact)

    async def _put(self, blocks: Collection[tuple[Cid, bytes]]) -> None:
        await self._run(self._blocks.put_many, blocks)

    async def _put_frames(self, frames: Collection[tuple[Cid, bytes]]) -> dict[Cid, int]:
        large: dict[Cid, bytes] = {}

        def verify_and_store() -> dict[Cid, int]:
            blocks = []
            for cid, frame in frames:
                data = decompress(frame)
                verify_block(cid, data)
                blocks.append(CompressedBlock(cid, len(data), frame))
                if len(frame) >= _MIN_RECENT_BYTES:
                    large[cid] = data
            self._blocks.put_compressed(blocks)
            return {block.cid: block.size_bytes for block in blocks}

        sizes = await self._run(verify_and_store)
        for cid, data in large.items():
            self._recent.add(cid, data)
        return sizes

    async def _put_verified(self, blocks: Collection[CompressedBlock]) -> None:
        await self._run(self._blocks.put_compressed, blocks)

    async def _get(self, cids: Collection[Cid]) -> dict[Cid, bytes]:
        blocks = {cid: data for cid in cids if (data := self._recent.take(cid)) is not None}
        if others := [cid for cid in cids if cid not in blocks]:
            blocks |= await self._run(self._blocks.get_many, others)
        return blocks

    async def _missing(self, contents: Collection[Content]) -> list[Cid]:
        return await self._run(self._blocks.missing_of, contents)


class DirectoryStore(PackedStore):
    """Blocks in the root's own directory."""

    is_local = True
    _blocks: BlockStore

    async def capacity(self) -> Capacity:
        return await self._run(self._blocks.capacity)
