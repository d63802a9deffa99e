"""The content that executions produce, compressed once and pinned by fence until its outcome is in the journal.

Content that is one small block is buffered in memory, and then saved in the journal with its outcome. Larger content
goes to the block store, as does everything while the buffer is full. The block store also holds copies of uploaded
results. When it is full, all unneeded blocks are evicted.
"""

from __future__ import annotations

import contextlib
import itertools
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from typing import Final

import structlog
import trio
from cachetools import FIFOCache

from swarm.content.manifest import ContentRef
from swarm.errors import StoreFull, SwarmError
from swarm.ipfs.blocks import BlockStore
from swarm.ipfs.cid import LEAF_BYTES, FileBuilder, build, is_raw
from swarm.ipfs.frames import CompressedBlock, compress, decompress
from swarm.ipfs.walk import MissingWalk
from swarm.model import Cid
from swarm.worker.outbox.batches import Batches

log = structlog.get_logger()

#: Content up to this size is hashed and compressed on the event loop, in about a millisecond.
MAX_INLINE_BYTES: Final = 128 * 1024
#: SQLite writes each page twice, so a larger frame costs less in the block store than in the journal.
MAX_BUFFERED_FRAME_BYTES: Final = 256 * 1024
#: Large content is stored in such pieces. Each costs two thread switches and a commit.
PIECE_BYTES: Final = 4 * LEAF_BYTES
#: A worker that keeps no copies evicts blocks each time it has written this much.
EVICT_AFTER_BYTES: Final = 64 * 1024 * 1024
#: Peers other than the roots can fetch this many of the latest public blocks. The list takes about 10 MB.
MAX_PUBLIC_BLOCKS: Final = 50_000


class ContentLostError(SwarmError):
    """A required block is no longer in the store."""


def compress_file(data: bytes) -> list[CompressedBlock]:
    """Split content into compressed blocks. The last one is the root."""
    return _compress_blocks(build(data).blocks.items())


def _compress_blocks(blocks: Iterable[tuple[Cid, bytes]]) -> list[CompressedBlock]:
    return [CompressedBlock(cid, len(block), compress(block)) for cid, block in blocks]


async def _evict_nothing(_size_bytes: int) -> None:
    """Free no space. This is the default for a worker without an input cache."""


class FileWriter:
    """A writer of content that arrives in pieces. Create it with ``Storage.open_writer``."""

    def __init__(
        self, save: Callable[[Sequence[CompressedBlock]], Awaitable[None]], check_size: Callable[[int], None]
    ) -> None:
        self._save, self._check_size = save, check_size
        self._builder = FileBuilder()
        self._size_bytes = 0

    async def write(self, data: bytes, *, ends_leaf: bool = False) -> None:
        """Store the next piece."""
        self._size_bytes += len(data)
        self._check_size(self._size_bytes)
        blocks = itertools.chain(self._builder.feed(data), self._builder.cut() if ends_leaf else ())
        await self._save(await trio.to_thread.run_sync(_compress_blocks, blocks))

    async def finish(self) -> ContentRef:
        """Store the remaining blocks, and return the reference to the content."""
        await self._save(await trio.to_thread.run_sync(_compress_blocks, self._builder.finish()))
        return ContentRef(cid=self._builder.root, size_bytes=self._size_bytes)


class Storage:
    """The content stored on this worker.

    Args:
        blocks: the underlying block store.
        owed: returns the root CIDs of all content that the journal refers to.
        buffer_limit: returns the number of bytes that may be buffered in memory. By default, none are.
        keeps_copies: whether results stay on disk after the root has accepted them.
    """

    def __init__(
        self,
        blocks: BlockStore,
        *,
        owed: Callable[[], Iterable[Cid]],
        buffer_limit: Callable[[], int] | None = None,
        keeps_copies: bool = True,
    ) -> None:
        self.keeps_copies = keeps_copies
        self.evictions = 0
        #: Called to free this many bytes if the blocks that are still needed do not fit.
        self.evict_inputs: Callable[[int], Awaitable[None]] = _evict_nothing
        self._blocks = blocks
        self._unreported = owed
        self._buffer_limit = buffer_limit
        self._buffered: dict[int, list[CompressedBlock]] = {}
        self._buffered_bytes = 0
        self._written_bytes = 0
        #: The root CIDs that each fence has in the block store.
        self._pins: dict[int, set[Cid]] = {}
        self._pinned_bytes: Counter[int] = Counter()
        #: An allowlist, because a block on disk does not show which job it belongs to.
        self._public: FIFOCache[Cid, None] = FIFOCache(MAX_PUBLIC_BLOCKS)
        self._puts = Batches[Sequence[CompressedBlock]](self._put_batch)

    async def store(self, fence: int, data: bytes) -> ContentRef:
        """Store a single item. See ``store_all``."""
        (ref,) = await self.store_all(fence, data)
        return ref

    async def store_all(self, fence: int, *contents: bytes) -> list[ContentRef]:
        """Store and pin an execution's content, evicting other blocks if necessary.

        Raises:
            StoreFull: there is not enough space even after eviction.
        """
        unbuffered: list[CompressedBlock] = []
        refs = []
        for data in contents:
            if len(data) > PIECE_BYTES:
                refs.append(await self._store_in_pieces(fence, data))
                continue
            is_small = len(data) <= MAX_INLINE_BYTES
            blocks = compress_file(data) if is_small else await trio.to_thread.run_sync(compress_file, data)
            root = blocks[-1]
            limit = self._buffer_limit
            if len(data) <= LEAF_BYTES and limit is not None and self._buffered_bytes + len(root.frame) <= limit():
                await self._store_block(fence, root)
            else:
                self._pins.setdefault(fence, set()).add(root.cid)
                unbuffered += blocks
            refs.append(ContentRef(cid=root.cid, size_bytes=len(data)))
        if unbuffered:
            await self._write(unbuffered)
        return refs

    async def _store_block(self, fence: int, block: CompressedBlock) -> None:
        """Buffer a block, unless it is large and its copy can be written now."""
        if self.keeps_copies and len(block.frame) > MAX_BUFFERED_FRAME_BYTES:
            self._pins.setdefault(fence, set()).add(block.cid)
            with contextlib.suppress(StoreFull):
                await self._write([block])
                return
        self._buffered.setdefault(fence, []).append(block)
        self._buffered_bytes += len(block.frame)

    async def _store_in_pieces(self, fence: int, data: bytes) -> ContentRef:
        """Store a large item without holding copies of it."""
        writer = self.open_writer(fence, lambda _: None)
        for start in range(0, len(data), PIECE_BYTES):
            await writer.write(data[start : start + PIECE_BYTES])
        return await writer.finish()

    def open_writer(self, fence: int, check_size: Callable[[int], None]) -> FileWriter:
        """Return a writer that stores and pins an execution's content, and passes its growing size to a check."""

        async def save(blocks: Sequence[CompressedBlock]) -> None:
            self._pins.setdefault(fence, set()).update(block.cid for block in blocks)
            self._pinned_bytes[fence] += sum(len(block.frame) for block in blocks)
            await self._write(blocks)

        return FileWriter(save, check_size)

    def measure_room(self, fence: int) -> int:
        """Return the most that an execution could still store, if everything else were evicted."""
        return self._blocks.measure_total_room() - self._pinned_bytes[fence]

    async def measure(self, roots: Sequence[Cid]) -> int:
        """Return the compressed size of this content in the block store."""
        return await trio.to_thread.run_sync(self._blocks.measure, roots)

    def take_buffered(self, fence: int) -> list[CompressedBlock]:
        """Remove and return an execution's buffered content."""
        blocks = self._buffered.pop(fence, [])
        self._buffered_bytes -= sum(len(block.frame) for block in blocks)
        return blocks

    async def _write(self, blocks: Sequence[CompressedBlock]) -> None:
        if not self.keeps_copies and self._written_bytes >= EVICT_AFTER_BYTES:
            await self.evict()
        self._written_bytes += sum(len(block.frame) for block in blocks)
        try:
            await self._puts.add(blocks)
        except StoreFull:
            await self.evict()
            await self._put_evicting_inputs(blocks)

    async def _put_evicting_inputs(self, blocks: Sequence[CompressedBlock]) -> None:
        try:
            await self._put_batch([blocks])
        except StoreFull:
            await self.evict_inputs(EVICT_AFTER_BYTES + sum(len(block.frame) for block in blocks))
            await self._put_batch([blocks])

    async def _put_batch(self, batch: Sequence[Sequence[CompressedBlock]]) -> None:
        await trio.to_thread.run_sync(self._blocks.put_compressed, [block for blocks in batch for block in blocks])

    async def save_copies(self, blocks: Sequence[CompressedBlock]) -> None:
        """Store unpinned blocks for peers to fetch, evicting older copies if necessary."""
        try:
            await self._write(blocks)
        except StoreFull as exc:
            log.warning("blocks_not_kept", blocks=len(blocks), reason=str(exc))

    async def publish(self, roots: Sequence[Cid]) -> None:
        """Let peers other than the roots fetch this content."""
        cids: Iterable[Cid] = roots
        if not all(map(is_raw, roots)):
            cids = await trio.to_thread.run_sync(self._blocks.reach, roots)
        self._public.update(dict.fromkeys(cids))

    def is_public(self, cid: Cid) -> bool:
        return cid in self._public

    def release(self, fence: int) -> None:
        """Unpin an execution's content, once its outcome is in the journal or abandoned."""
        self._pins.pop(fence, None)
        del self._pinned_bytes[fence]
        self.take_buffered(fence)

    async def evict(self, keep: Iterable[Cid] = ()) -> None:
        """Remove every block that no running execution or journal record needs, as far as the disk allows.

        ``keep`` has further root CIDs. It is iterated in a thread.
        """
        self._written_bytes = 0
        try:
            removed, freed_bytes = await trio.to_thread.run_sync(
                lambda: self._blocks.collect(itertools.chain(self._needed_from_thread(), keep), min_age_s=0.0)
            )
        except StoreFull as exc:  # updating the index and compacting need space too
            log.info("blocks_not_evicted", reason=str(exc))
        else:
            self.evictions += 1
            log.info("blocks_evicted", removed=removed, freed_bytes=freed_bytes)

    def _needed_from_thread(self) -> Iterator[Cid]:
        """Read the pins lazily, after garbage collection has started. It spares any block written after that point."""
        yield from trio.from_thread.run_sync(self._needed)

    def _needed(self) -> set[Cid]:
        return {cid for pinned in self._pins.values() for cid in pinned} | set(self._unreported())

    async def get(self, cid: Cid) -> bytes | None:
        """Read a block for a peer, or return None if it is missing."""
        return await trio.to_thread.run_sync(self._blocks.get, cid)

    def read_compressed(self, root: Cid, *, verify_leaves: bool = True) -> Iterator[CompressedBlock]:
        """Yield all stored blocks under a CID, starting with the root block. Call this from a thread.

        Raises:
            ContentLostError: a block is missing.
        """
        walk = MissingWalk(root)
        while (wanted := walk.wanted) is not None:
            block = None if verify_leaves or walk.needs_bytes else self._blocks.get_unverified(wanted)
            block = block or self._blocks.get_compressed([wanted]).get(wanted)
            if block is None:
                raise ContentLostError(f"block {wanted} of {root} is no longer in the store")
            yield block
            if walk.needs_bytes:
                walk.feed(decompress(block.frame))
            else:
                walk.feed_size(block.size_bytes)

    @property
    def total_bytes(self) -> int:
        """The compressed size of all blocks."""
        return self._blocks.stored_bytes()
