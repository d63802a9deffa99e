"""An input's file, read and written as blocks."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Final

import attrs
import trio

from swarm.content.manifest import ContentRef
from swarm.errors import MalformedInput
from swarm.ipfs.cid import LEAF_BYTES, Link, is_raw, parse_file_node, raw_cid
from swarm.ipfs.walk import MAX_DAG_BLOCKS
from swarm.model import Cid

#: Switching to a thread costs more than copying a small leaf.
_COPIED_LEAVES: Final = 64


@attrs.define
class Leaf:
    """The size of a leaf, and the places where the file contains it."""

    size_bytes: int
    offsets: list[int] = attrs.field(factory=list)


async def list_leaves(ref: ContentRef, fetch: Callable[[Cid], Awaitable[bytes]]) -> dict[Cid, Leaf]:
    """Fetch a file's nodes, and return its distinct leaves in order.

    Raises:
        MalformedInput: The nodes are invalid, or do not match the declared size.
    """
    leaves: dict[Cid, Leaf] = {}
    pending = [Link(ref.cid, ref.size_bytes)]
    offset = 0
    for _ in range(MAX_DAG_BLOCKS):
        link = pending.pop()
        if is_raw(link.cid):
            leaf = leaves.setdefault(link.cid, Leaf(link.size_bytes))
            is_consistent = leaf.size_bytes == link.size_bytes <= LEAF_BYTES
            leaf.offsets.append(offset)
            offset += link.size_bytes
        else:
            node = parse_file_node(await fetch(link.cid))
            is_consistent = node.size_bytes == link.size_bytes and not node.data
            pending += reversed(node.links)
        if not is_consistent:
            raise MalformedInput(f"{ref.cid} is not a file of {ref.size_bytes} bytes in raw leaves")
        if not pending:
            return leaves
    raise MalformedInput(f"{ref.cid} has more than {MAX_DAG_BLOCKS} blocks")


class BlockFile:
    """A file that may be incomplete.

    Attributes:
        leaves: The file's distinct leaves, in order.
        missing: Those that are not known to be in the file.
        requested: Those that are being downloaded from the root.
    """

    def __init__(self, path: Path, leaves: dict[Cid, Leaf]) -> None:
        self.leaves = leaves
        self.missing = set(leaves)
        self.requested: set[Cid] = set()
        self._path = path

    async def check(self) -> None:
        """Find the leaves that the file already has, for example from an interrupted download."""
        for cid, leaf in self.leaves.items():
            if await trio.to_thread.run_sync(self._read, cid, leaf.offsets) is not None:
                self.missing.discard(cid)

    async def copy_from(self, other: BlockFile) -> None:
        """Take the missing leaves that another file has, such as an earlier version of this one."""
        cids = [cid for cid in self.leaves if cid in self.missing and cid in other.leaves and cid not in other.missing]
        for start in range(0, len(cids), _COPIED_LEAVES):
            copied = await trio.to_thread.run_sync(self._copy, other, cids[start : start + _COPIED_LEAVES])
            self.missing.difference_update(copied)

    def list_links(self) -> list[Link]:
        """Return the leaves that form the file, with repetitions, apart from empty ones."""
        leaves = ((cid, leaf) for cid, leaf in self.leaves.items() if leaf.size_bytes)
        links = {offset: Link(cid, leaf.size_bytes) for cid, leaf in leaves for offset in leaf.offsets}
        return [links[offset] for offset in sorted(links)]

    async def read(self, cid: Cid) -> bytes | None:
        """Return a leaf, or None if it is missing or damaged."""
        if cid not in self.leaves or cid in self.missing:
            return None
        return await trio.to_thread.run_sync(self._read, cid, self.leaves[cid].offsets[:1])

    async def write(self, cid: Cid, data: bytes) -> None:
        """Write a leaf that has been verified against its CID.

        Raises:
            MalformedInput: Its size is not the declared one.
            OSError: The file cannot be written.
        """
        leaf = self.leaves[cid]
        if len(data) != leaf.size_bytes:
            raise MalformedInput(f"{cid} has {len(data)} bytes, but {leaf.size_bytes} were declared")
        await trio.to_thread.run_sync(self._write, data, leaf.offsets)
        self.missing.discard(cid)

    def _copy(self, other: BlockFile, cids: list[Cid]) -> list[Cid]:
        copied = []
        for cid in cids:
            data = other._read(cid, other.leaves[cid].offsets[:1])
            if data is not None and len(data) == self.leaves[cid].size_bytes:
                self._write(data, self.leaves[cid].offsets)
                copied.append(cid)
        return copied

    def _read(self, cid: Cid, offsets: list[int]) -> bytes | None:
        """Return a leaf if it is intact at all of these offsets."""
        data = None
        try:
            with self._path.open("rb", buffering=0) as file:
                for offset in offsets:
                    file.seek(offset)
                    data = file.read(self.leaves[cid].size_bytes)
                    if len(data) != self.leaves[cid].size_bytes or raw_cid(data) != cid:
                        return None
        except OSError:
            return None
        return data

    def _write(self, data: bytes, offsets: list[int]) -> None:
        with self._path.open("r+b") as file:
            for offset in offsets:
                file.seek(offset)
                file.write(data)
