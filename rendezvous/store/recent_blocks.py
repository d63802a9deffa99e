"""Blocks that are read soon after they are stored, such as a call's arguments and its result."""

from __future__ import annotations

import asyncio
from typing import Final

from cachetools import Cache

from swarm.ipfs.cid import LEAF_BYTES
from swarm.model import Cid

MAX_RECENT_BYTES: Final = 32 * LEAF_BYTES
RECENT_S: Final = 10.0


class RecentBlocks:
    """Stored blocks that are also kept in memory until their first read, which then needs no hashing or decryption.

    The oldest blocks are needed first, so new ones do not displace them.
    """

    def __init__(self) -> None:
        self._blocks: Cache[Cid, bytes] = Cache(MAX_RECENT_BYTES, getsizeof=len)

    def add(self, stored: Cid, data: bytes) -> None:
        if self._blocks.currsize + len(data) <= MAX_RECENT_BYTES:
            self._blocks[stored] = data
            asyncio.get_running_loop().call_later(RECENT_S, self.take, stored)

    def take(self, stored: Cid) -> bytes | None:
        return self._blocks.pop(stored, None)

    def clear(self) -> None:
        self._blocks.clear()
