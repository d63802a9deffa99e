"""The small blocks that were uploaded last. A requester that waits for a result reads it moments after its upload."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable, Mapping
from typing import Final

from swarm.content.frames import decompress
from swarm.model import Cid

__all__: list[str] = []

#: Together, these limit the cache to about 5 MB, and to a few seconds of results at full speed.
MAX_BLOCK_BYTES: Final = 1024
MAX_BLOCKS: Final = 4096


class RecentBlocks:
    """A cache of verified frames. It does not notice deletions, so it is no evidence that a block is stored."""

    def __init__(self) -> None:
        self._frames: OrderedDict[Cid, bytes] = OrderedDict()

    def add(self, frames: Iterable[tuple[Cid, bytes]], sizes: Mapping[Cid, int]) -> None:
        """Add the small ones among some frames, given their uncompressed sizes."""
        self._frames.update((cid, frame) for cid, frame in frames if sizes[cid] <= MAX_BLOCK_BYTES)
        while len(self._frames) > MAX_BLOCKS:
            self._frames.popitem(last=False)

    def get_many(self, cids: Iterable[Cid]) -> dict[Cid, bytes]:
        """Return the requested blocks that are in the cache."""
        return {cid: decompress(self._frames[cid]) for cid in cids if cid in self._frames}
