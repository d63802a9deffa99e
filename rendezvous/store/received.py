"""The blocks that a worker sent ahead of a poll. The poll uses them instead of reading them back from the store."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

import attrs
import structlog

from rendezvous.store.port import RootStore
from rendezvous.store.waits import limit_wait, start_in_background
from swarm.content.manifest import ContentRef
from swarm.errors import SwarmError
from swarm.ipfs.frames import CompressedBlock, declared_size, decompress
from swarm.model import Cid
from swarm.wire import MAX_SLOTS

#: The record of a call is committed with its completion if it has at most this size.
MAX_INLINE_RECORD_BYTES: Final = 4096
#: One for each result that a poll can report.
MAX_DEFERRED_BLOCKS: Final = 2 * MAX_SLOTS

log = structlog.get_logger()


@attrs.define
class Received:
    """The contents of one bundle.

    Args:
        frames: the compressed blocks.
        sizes: the uncompressed sizes of those that were verified, unless they could not be stored.
        is_deferred: the blocks are only in memory so far, because the ledger may commit them with their results.
    """

    frames: Mapping[Cid, bytes]
    sizes: Mapping[Cid, int]
    is_deferred: bool = False
    _writing: asyncio.Task[None] | None = attrs.field(default=None, init=False)

    @property
    def has_failed(self) -> bool:
        """True if the bundle could not be stored."""
        return len(self.sizes) < len(self.frames)

    def read(self, refs: Iterable[ContentRef]) -> dict[Cid, bytes]:
        """Return the referenced blocks that were verified and have the declared size."""
        return {ref.cid: decompress(self.frames[ref.cid]) for ref in refs if self.sizes.get(ref.cid) == ref.size_bytes}

    def start_saving(self, store: RootStore) -> None:
        """Begin to write deferred blocks to the store."""
        if self.is_deferred:
            self.is_deferred = False
            self._writing = start_in_background(self._write(store))

    async def wait_until_saved(self) -> None:
        """Wait for a write that has begun. Until then, ``sizes`` is not final."""
        if self._writing is not None:
            await asyncio.shield(self._writing)

    async def save(self, store: RootStore) -> None:
        """Write deferred blocks to the store."""
        self.start_saving(store)
        await self.wait_until_saved()

    async def save_briefly(self, store: RootStore) -> None:
        """Write deferred blocks, but leave the write to the background if a remote store is slow."""
        with contextlib.suppress(TimeoutError):
            async with limit_wait(store):
                await self.save(store)

    async def _write(self, store: RootStore) -> None:
        try:
            self.sizes = await store.put_frames(self.frames.items())
        except SwarmError as exc:
            self.sizes = {}
            log.warning("blocks_not_kept", blocks=len(self.frames), reason=str(exc))


NOTHING_RECEIVED: Final = Received({}, {})


def receive_bundle(frames: Sequence[tuple[Cid, bytes]], store: RootStore) -> Received:
    """Verify a bundle, and begin to store it unless all of its blocks are small enough for the ledger."""
    received = Received(dict(frames), {}, is_deferred=True)
    if len(frames) <= MAX_DEFERRED_BLOCKS and all(declared_size(one) <= MAX_INLINE_RECORD_BYTES for _, one in frames):
        with contextlib.suppress(SwarmError):  # the store finds the same error, and it is logged there
            received.sizes = {cid: CompressedBlock.from_frame(cid, frame).size_bytes for cid, frame in frames}
            return received
    received.start_saving(store)
    return received
