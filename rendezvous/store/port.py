"""What every store of the root promises.

What ``put_many`` returned from stays, until ``delete`` or ``collect``; what is read is checked against its CID; a
content is either read whole or said to be missing. Small manifests are in the ledger, and found as if they were here.
Which contents are worth keeping is the ledger's question.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from typing import ClassVar

from swarm.content.walk import FileWalk
from swarm.errors import StoreFull
from swarm.model import Cid
from swarm.storage.blocks import ABANDONED_AFTER_S, Room

__all__ = ["Content", "Inline", "RootStore", "nothing_inline"]

#: Looks small manifests up in the ledger.
Inline = Callable[[Collection[Cid]], Awaitable[Mapping[Cid, bytes]]]
#: The root of a content, and how many bytes somebody says that it holds; None: nothing is said.
Content = tuple[Cid, int | None]


class RootStore(ABC):
    """The contents that the root keeps.

    Args:
        inline: finds manifests in the ledger.
    """

    #: Whether blocks lie on a disk of this machine: then a put fails only where that is full.
    is_local: ClassVar[bool] = False

    def __init__(self, *, inline: Inline) -> None:
        self._inline = inline
        #: Asked where a put doesn't fit: whether it is worth another try.
        self.free_space: Callable[[], Awaitable[bool]] = _nothing_freed
        #: Asked for blocks that were here and are lost: those that peers still have.
        self.recover: Callable[[Collection[Cid]], Awaitable[Mapping[Cid, bytes]]] = _nothing_recovered
        self._is_full = False

    async def put_many(self, blocks: Collection[tuple[Cid, bytes]]) -> None:
        """Keep blocks; all are durable when it returns.

        Raises:
            ContentMismatch: the bytes of one aren't those of its CID; nothing was kept.
            MalformedInput: one is longer than a block may be; nothing was kept.
            StoreFull: they don't fit; some may have been kept, and may be put again.
            IpfsUnreachable: Kubo doesn't answer; some may have been kept.
        """
        try:
            await self._put(blocks)
        except StoreFull:
            self._is_full = True
            if not await self.free_space():
                raise
            await self._put(blocks)
        self._is_full = False

    async def outage(self) -> str | None:
        """Why nothing can be put; None where the last put had room."""
        return "the store is full" if self._is_full else None

    async def absence(self) -> str | None:
        """Why nothing of it can be had now; None where it answers."""
        return None

    async def put(self, cid: Cid, data: bytes) -> None:
        """Keep one block, as ``put_many`` does."""
        await self.put_many([(cid, data)])

    async def get_many(self, cids: Collection[Cid], *, were_here: bool = False) -> dict[Cid, bytes]:
        """Those of these blocks that are here.

        Args:
            cids: which.
            were_here: a result names them, so one that isn't here is lost: peers are asked for it, which takes a while.
        """
        found = await self._inline(cids)
        others = [cid for cid in cids if cid not in found]
        if others:
            found = {**found, **await self._get(others)}
        if were_here and (lost := [cid for cid in others if cid not in found]):
            found = {**found, **await self.recover(lost)}
        return dict(found)

    async def get(self, cid: Cid, *, was_here: bool = False) -> bytes | None:
        """One block; None where it isn't here. ``was_here`` as in ``get_many``."""
        return (await self.get_many([cid], were_here=was_here)).get(cid)

    async def read(self, cid: Cid, max_bytes: int, *, was_here: bool = False) -> bytes | None:
        """A content by its root; None where a block of it isn't here. ``was_here`` as in ``get_many``.

        Raises:
            MalformedInput: it is longer than ``max_bytes``, or isn't a file.
            ContentMismatch: its blocks contradict each other.
        """
        walk = FileWalk(cid, max_bytes=max_bytes)
        parts = []
        while (wanted := walk.wanted) is not None:
            block = await self.get(wanted, was_here=was_here)
            if block is None:
                return None
            parts.append(walk.feed(block))
        return b"".join(parts)

    async def missing(self, contents: Collection[Content]) -> list[Cid]:
        """The blocks of contents that aren't here, as far as they can be known.

        Those that are here count as put just now: a result is about to name them, so ``collect`` spares them.

        Raises:
            MalformedInput: one isn't a file.
            ContentMismatch: the blocks of one contradict each other, or what is said of it.
        """
        missing = await self._missing(contents)
        found = await self._inline(missing) if missing else {}
        return [cid for cid in missing if cid not in found]

    async def peer_ids(self) -> tuple[str, ...]:
        """As which libp2p peers it asks others for blocks, beside the root; none where it isn't known."""
        return ()

    async def room(self) -> Room | None:
        """What blocks may take, and what is left of it; None where it isn't ours to know."""
        return None

    @abstractmethod
    async def delete(self, cid: Cid) -> bool:
        """Remove a block; whether it was kept here. One in the ledger isn't removed."""

    @abstractmethod
    async def collect(self, keep: Iterable[Cid], *, min_age_s: float = ABANDONED_AFTER_S) -> tuple[int, int]:
        """Remove what no kept content needs.

        Args:
            keep: the roots of the contents to keep, with all blocks under them.
            min_age_s: spare what was put within so many seconds before the call, and all that is put during it: its
                result may not be recorded yet.

        Returns:
            How many blocks were removed, and their bytes.
        """

    @abstractmethod
    async def _put(self, blocks: Collection[tuple[Cid, bytes]]) -> None: ...

    @abstractmethod
    async def _get(self, cids: Collection[Cid]) -> dict[Cid, bytes]: ...

    @abstractmethod
    async def _missing(self, contents: Collection[Content]) -> list[Cid]: ...


async def nothing_inline(_cids: Collection[Cid]) -> Mapping[Cid, bytes]:
    """The ``Inline`` of a store without a ledger."""
    return {}


async def _nothing_freed() -> bool:
    return False


async def _nothing_recovered(_cids: Collection[Cid]) -> Mapping[Cid, bytes]:
    return {}
