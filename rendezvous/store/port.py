"""The interface of the root's stores.

Stored blocks are durable until ``delete`` or ``collect`` removes them. Reads are verified against the CID, and content
is either returned in full or reported as missing. Small manifests and the small records of calls live in the ledger,
and are looked up transparently. The ledger decides which content to keep.
"""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Collection, Container, Iterator, Mapping
from pathlib import Path
from typing import ClassVar, TypeVar

from swarm.errors import StoreFull
from swarm.ipfs.blocks import Capacity
from swarm.ipfs.frames import CompressedBlock, decompress
from swarm.ipfs.pack_store import ABANDONED_AFTER_S
from swarm.ipfs.packs import PACK_BYTES
from swarm.ipfs.walk import FileWalk
from swarm.model import Cid

#: A callback that looks up small manifests and records in the ledger.
Inline = Callable[[Collection[Cid]], Awaitable[Mapping[Cid, bytes]]]
#: A root CID and the content's declared size in bytes, if any.
Content = tuple[Cid, int | None]
_T = TypeVar("_T")


class RootStore(ABC):
    """Base class for the root's block storage.

    Args:
        inline: A callback that looks up manifests in the ledger.
    """

    #: True if blocks are on a local disk, so that a write fails only when the disk is full.
    is_local: ClassVar[bool] = False
    #: Another ledger whose results may be in this store. It prevents garbage collection.
    other_ledger: Path | None = None

    def __init__(self, *, inline: Inline) -> None:
        self._inline = inline
        #: Called when the store is full. Returns True if the write should be retried.
        self.free_space: Callable[[], Awaitable[bool]] = _nothing_freed
        #: Called to fetch lost blocks from peers.
        self.recover: Callable[[Collection[Cid]], Awaitable[Mapping[Cid, bytes]]] = _nothing_recovered
        self._is_full = False

    async def put_many(self, blocks: Collection[tuple[Cid, bytes]]) -> None:
        """Store blocks durably.

        Raises:
            ContentMismatch: A block does not match its CID. Nothing was stored.
            MalformedInput: A block is too large. Nothing was stored.
            StoreFull: There is not enough space. Some blocks may have been stored, and retrying is safe.
            UnreachableError: The store did not respond. Some blocks may have been stored.
        """
        await self._retry_if_full(lambda: self._put(blocks))

    async def put_frames(self, frames: Collection[tuple[Cid, bytes]]) -> dict[Cid, int]:
        """Verify and store compressed blocks like ``put_many``, and return their uncompressed sizes."""
        return await self._retry_if_full(lambda: self._put_frames(frames))

    async def put_verified(self, blocks: Collection[CompressedBlock]) -> None:
        """Store blocks like ``put_many``, if the caller has computed their CIDs."""
        await self._retry_if_full(lambda: self._put_verified(blocks))

    async def _retry_if_full(self, write: Callable[[], Awaitable[_T]]) -> _T:
        try:
            result = await write()
        except StoreFull:
            self._is_full = True
            if not await self.free_space():
                raise
            result = await write()
        self._is_full = False
        return result

    async def outage(self) -> str | None:
        """Return the reason that writes are failing, or None if the last write had enough space."""
        return "the store is full" if self._is_full else None

    async def unreachable_reason(self) -> str | None:
        """Return the reason that the store is unreachable, or None if it responds."""
        return None

    async def put(self, cid: Cid, data: bytes) -> None:
        """Store one block. See ``put_many``."""
        await self.put_many([(cid, data)])

    async def get_many(self, cids: Collection[Cid], *, recover: bool = False) -> dict[Cid, bytes]:
        """Return the requested blocks that are available.

        Args:
            cids: The blocks to read.
            recover: Try to recover missing blocks from peers, which is slow. Set this if a result references them.
        """
        blocks = await self._inline(cids)
        remaining = [cid for cid in cids if cid not in blocks]
        if remaining:
            blocks = {**blocks, **await self._get(remaining)}
        if recover and (lost := [cid for cid in remaining if cid not in blocks]):
            blocks = {**blocks, **await self.recover(lost)}
        return dict(blocks)

    async def get(self, cid: Cid, *, recover: bool = False) -> bytes | None:
        """Return one block, or None if it is missing. See ``get_many``."""
        return (await self.get_many([cid], recover=recover)).get(cid)

    async def get_unverified(self, cid: Cid) -> bytes | None:
        """Return a block that may be damaged. If it is missing or fails the caller's own check, use ``get``."""
        return await self.get(cid)

    async def read(self, cid: Cid, max_bytes: int, *, recover: bool = False) -> bytes | None:
        """Read a file by its root CID. Return None if any block is missing. See ``get_many`` for recovery.

        Raises:
            MalformedInput: The content exceeds ``max_bytes`` or is not a file.
            ContentMismatch: The blocks are inconsistent.
        """
        walk = FileWalk(cid, max_bytes=max_bytes)
        parts = []
        while (next_cid := walk.wanted) is not None:
            block = await self.get(next_cid, recover=recover)
            if block is None:
                return None
            parts.append(walk.feed(block))
        return b"".join(parts)

    async def missing(self, contents: Collection[Content]) -> list[Cid]:
        """Return the missing blocks of these files, as far as their DAGs can be traversed.

        Blocks that are present get a fresh timestamp, so that ``collect`` keeps them until their result is recorded.

        Raises:
            MalformedInput: A CID does not refer to a file.
            ContentMismatch: A file's blocks are inconsistent with each other or with its declared size.
        """
        missing = await self._missing(contents)
        inline = await self._inline(missing) if missing else {}
        return [cid for cid in missing if cid not in inline]

    async def list_unstored(self, contents: Collection[Content]) -> list[Cid]:
        """Like ``missing``, but ignore the blocks in the ledger, each of which is deleted with its own result."""
        return await self._missing(contents)

    async def peer_ids(self) -> tuple[str, ...]:
        """Return the libp2p peer IDs, other than the root's, under which this store fetches blocks."""
        return ()

    async def capacity(self) -> Capacity | None:
        """Return the store's capacity, or None if it is unknown."""
        return None

    @abstractmethod
    async def delete(self, cid: Cid) -> bool:
        """Delete a block and return True if it existed. Manifests in the ledger are not affected."""

    @abstractmethod
    async def sweep(self, live: Container[Cid], *, min_age_s: float = ABANDONED_AFTER_S) -> tuple[int, int]:
        """Delete blocks in bounded memory, and return their count and uncompressed size.

        Args:
            live: Every block to keep, including descendants. It is queried from a thread, and may block.
            min_age_s: Keep blocks stored within this time before the call, or during it. Their results may not be
                recorded yet.
        """

    async def compact(self) -> int:
        """Reclaim the space of deleted blocks, and return the number of bytes freed."""
        return 0

    async def _put_frames(self, frames: Collection[tuple[Cid, bytes]]) -> dict[Cid, int]:
        pending, sizes = iter(frames), {}
        while blocks := await asyncio.to_thread(_decompress_batch, pending):
            await self._put(blocks)
            sizes.update({cid: len(data) for cid, data in blocks})
        return sizes

    async def _put_verified(self, blocks: Collection[CompressedBlock]) -> None:
        await self._put_frames([(block.cid, block.frame) for block in blocks])

    @abstractmethod
    async def _put(self, blocks: Collection[tuple[Cid, bytes]]) -> None: ...

    @abstractmethod
    async def _get(self, cids: Collection[Cid]) -> dict[Cid, bytes]: ...

    @abstractmethod
    async def _missing(self, contents: Collection[Content]) -> list[Cid]: ...


def _decompress_batch(frames: Iterator[tuple[Cid, bytes]]) -> list[tuple[Cid, bytes]]:
    """Decompress a bounded amount of data, because a small upload can expand to gigabytes."""
    blocks, size_bytes = [], 0
    for cid, frame in frames:
        data = decompress(frame)
        blocks.append((cid, data))
        size_bytes += len(data)
        if size_bytes >= PACK_BYTES:
            break
    return blocks


async def nothing_inline(_cids: Collection[Cid]) -> Mapping[Cid, bytes]:
    """Find no manifests. This is the ``Inline`` for a store without a ledger."""
    return {}


async def _nothing_freed() -> bool:
    return False


async def _nothing_recovered(_cids: Collection[Cid]) -> Mapping[Cid, bytes]:
    return {}
