"""Where a worker keeps contents: its block store, with what is still needed protected from eviction.

Blocks of accepted results stay until the cap is reached; then all that nothing owed needs goes. What an execution
stores is pinned by its fence until its outcome is in the journal or given up; small contents are in memory as long, so
that the upload needn't read them. It knows no door and no uploads.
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

#: Up to this a content is hashed where we are: a way to a thread and back costs as much.
HASHED_HERE_BYTES: Final = 32 * 1024
#: Up to this a content stays in memory until it is uploaded; a slot has one page at a time.
REMEMBERED_BYTES: Final = 256 * 1024


class ContentLostError(SwarmError):
    """A block of a content isn't in the store any more."""


class Storage:
    """Contents of this worker.

    Args:
        blocks: the store.
        owed: the roots of all contents that the journal still needs.
    """

    def __init__(self, blocks: BlockStore, *, owed: Callable[[], Iterable[Cid]]) -> None:
        self._blocks = blocks
        self._owed = owed
        #: The contents of executions under way, by fence and root; the bytes of small ones.
        self._pins: dict[int, dict[Cid, bytes | None]] = {}
        self._puts = Batches[Mapping[Cid, bytes]](self._put_together)

    async def store(self, fence: int, data: bytes) -> ContentRef:
        """Keep one content, as ``store_all`` does."""
        (ref,) = await self.store_all(fence, data)
        return ref

    async def store_all(self, fence: int, *contents: bytes) -> list[ContentRef]:
        """Keep contents for the execution of this fence, with one write; makes room by evicting what isn't needed.

        Raises:
            StoreFull: they don't fit, even so.
        """
        blocks: dict[Cid, bytes] = {}
        refs = []
        for data in contents:
            dag = build(data) if len(data) <= HASHED_HERE_BYTES else await trio.to_thread.run_sync(build, data)
            self._pins.setdefault(fence, {})[dag.root] = data if len(data) <= REMEMBERED_BYTES else None
            blocks |= dag.blocks
            refs.append(ContentRef(cid=dag.root, size_bytes=len(data)))
        is_small = sum(map(len, contents)) <= REMEMBERED_BYTES
        try:
            await (self._puts.add(blocks) if is_small else self._put_together([blocks]))
        except StoreFull:
            await self.evict()
            await self._put_together([blocks])
        return refs

    async def _put_together(self, batch: Sequence[Mapping[Cid, bytes]]) -> None:
        await trio.to_thread.run_sync(self._blocks.put_many, [block for blocks in batch for block in blocks.items()])

    def keep(self, blocks: Sequence[tuple[Cid, bytes]]) -> None:
        """Keep blocks to serve them, where there is room; nothing of ours needs them. Sync, for a thread."""
        with contextlib.suppress(StoreFull):
            self._blocks.put_many(blocks)

    def release(self, fence: int) -> None:
        """The execution of this fence needs no protection any more: the journal has its outcome, or it has none."""
        self._pins.pop(fence, None)

    async def evict(self) -> None:
        """Remove every block that neither an execution under way nor the journal needs."""
        removed, freed_bytes = await trio.to_thread.run_sync(
            lambda: self._blocks.collect(self._needed_from_thread(), min_age_s=0.0)
        )
        log.info("blocks_evicted", removed=removed, freed_bytes=freed_bytes)

    def _needed_from_thread(self) -> Iterator[Cid]:
        """What is needed once the collection has begun: it spares what slots put from then on."""
        yield from trio.from_thread.run_sync(self._needed)

    def _needed(self) -> set[Cid]:
        return {cid for pinned in self._pins.values() for cid in pinned} | set(self._owed())

    async def get(self, cid: Cid) -> bytes | None:
        """One block, None where it isn't there; what is served to others."""
        return await trio.to_thread.run_sync(self._blocks.get, cid)

    def blocks_of(self, root: Cid) -> Iterator[tuple[Cid, bytes]]:
        """All blocks of a content, the root first. Sync, for a thread.

        Raises:
            ContentLostError: one isn't there.
        """
        remembered = next((known for pinned in [*self._pins.values()] if (known := pinned.get(root)) is not None), None)
        if remembered is not None:
            yield root, remembered
            return
        walk = MissingWalk(root)
        while (wanted := walk.wanted) is not None:
            block = self._blocks.get(wanted)
            if block is None:
                raise ContentLostError(f"block {wanted} of {root} isn't in the store any more")
            yield wanted, block
            if walk.needs_bytes:
                walk.feed(block)
            else:
                walk.found(len(block))

    @property
    def total_bytes(self) -> int:
        """The size of all blocks."""
        return self._blocks.total_bytes()
