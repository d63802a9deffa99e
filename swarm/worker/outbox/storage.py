"""The worker's block store, with pinning and eviction.

Blocks stay until the size limit is reached, and then all unneeded ones are evicted. An execution's content is pinned by
fence until its outcome is in the journal or abandoned. Small pinned content is also cached in memory for the upload.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Final

import structlog
import trio

from swarm.content.cid import build
from swarm.content.manifest import ContentRef
from swarm.content.walk import MissingWalk
from swarm.errors import StoreFull, SwarmError
from swarm.model import Cid
from swarm.storage.blocks import BlockStore
from swarm.worker.outbox.batches import Batches

log = structlog.get_logger()

#: Content up to this size is hashed on the event loop, which costs no more than a thread round trip.
MAX_INLINE_HASH_BYTES: Final = 32 * 1024
#: Content up to this size is cached until it is uploaded. Each slot handles one page at a time.
MAX_CACHED_BYTES: Final = 256 * 1024


class ContentLostError(SwarmError):
    """A required block is no longer in the store."""


class Storage:
    """The content stored on this worker.

    Args:
        blocks: the underlying block store.
        owed: returns the root CIDs of all content that the journal refers to.
    """

    def __init__(self, blocks: BlockStore, *, owed: Callable[[], Iterable[Cid]]) -> None:
        self._blocks = blocks
        self._unreported = owed
        #: The root CIDs pinned by each fence, with the cached bytes of small content.
        self._pins: dict[int, dict[Cid, bytes | None]] = {}
        self._puts = Batches[Mapping[Cid, bytes]](self._put_batch)

    async def store(self, fence: int, data: bytes) -> ContentRef:
        """Store a single item. See ``store_all``."""
        (ref,) = await self.store_all(fence, data)
        return ref

    async def store_all(self, fence: int, *contents: bytes) -> list[ContentRef]:
        """Store and pin an execution's content in one write, evicting other blocks if necessary.

        Raises:
            StoreFull: there is not enough space even after eviction.
        """
        blocks: dict[Cid, bytes] = {}
        refs = []
        for data in contents:
            dag = build(data) if len(data) <= MAX_INLINE_HASH_BYTES else await trio.to_thread.run_sync(build, data)
            self._pins.setdefault(fence, {})[dag.root] = data if len(data) <= MAX_CACHED_BYTES else None
            blocks |= dag.blocks
            refs.append(ContentRef(cid=dag.root, size_bytes=len(data)))
        is_small = sum(map(len, contents)) <= MAX_CACHED_BYTES
        try:
            await (self._puts.add(blocks) if is_small else self._put_batch([blocks]))
        except StoreFull:
            await self.evict()
            await self._put_batch([blocks])
        return refs

    async def _put_batch(self, batch: Sequence[Mapping[Cid, bytes]]) -> None:
        await trio.to_thread.run_sync(self._blocks.put_many, [block for blocks in batch for block in blocks.items()])

    def keep(self, blocks: Sequence[tuple[Cid, bytes]]) -> None:
        """Store unpinned blocks for peers to fetch, if there is space. Call this from a thread."""
        with contextlib.suppress(StoreFull):
            self._blocks.put_many(blocks)

    def release(self, fence: int) -> None:
        """Unpin an execution's content, once its outcome is in the journal or abandoned."""
        self._pins.pop(fence, None)

    async def evict(self) -> None:
        """Remove every block that no running execution or journal record needs."""
        removed, freed_bytes = await trio.to_thread.run_sync(
            lambda: self._blocks.collect(self._needed_from_thread(), min_age_s=0.0)
        )
        log.info("blocks_evicted", removed=removed, freed_bytes=freed_bytes)

    def _needed_from_thread(self) -> Iterator[Cid]:
        """Read the pins lazily, after garbage collection has started. It spares any block written after that point."""
        yield from trio.from_thread.run_sync(self._needed)

    def _needed(self) -> set[Cid]:
        return {cid for pinned in self._pins.values() for cid in pinned} | set(self._unreported())

    async def get(self, cid: Cid) -> bytes | None:
        """Read a block for a peer, or return None if it is missing."""
        return await trio.to_thread.run_sync(self._blocks.get, cid)

    def blocks_of(self, root: Cid) -> Iterator[tuple[Cid, bytes]]:
        """Yield all blocks under a CID, starting with the root block. Call this from a thread.

        Raises:
            ContentLostError: a block is missing.
        """
        cached = next((data for pinned in [*self._pins.values()] if (data := pinned.get(root)) is not None), None)
        if cached is not None:
            yield root, cached
            return
        walk = MissingWalk(root)
        while (wanted := walk.wanted) is not None:
            block = self._blocks.get(wanted)
            if block is None:
                raise ContentLostError(f"block {wanted} of {root} is no longer in the store")
            yield wanted, block
            if walk.needs_bytes:
                walk.feed(block)
            else:
                walk.feed_size(len(block))

    @property
    def total_bytes(self) -> int:
        """The size of all blocks."""
        return self._blocks.total_bytes()
