"""Sans-I/O traversal of a file's DAG, to read the file or to find its missing blocks.

A walk names the next block it needs and the caller supplies it, so the same code serves directories, HTTP clients and
asyncio stores. Every block is verified against its CID and against the size that its parent declares. A file that is
read completely is therefore authentic, and a hostile DAG costs a bounded number of blocks.

Both walks count a block once per visit, so any file that ``MissingWalk`` accepts can be read by ``FileWalk``.
"""

from __future__ import annotations

from collections import Counter
from typing import Final

from swarm.errors import ContentMismatch, MalformedInput
from swarm.ipfs.cid import MAX_BLOCK_BYTES, Codec, FileNode, Link, parse_cid, parse_file_node, verify_block
from swarm.model import Cid

#: 64 GiB in 1 MiB leaves. This bounds the cost of DAGs with tiny leaves or many links to the same block.
MAX_DAG_BLOCKS: Final = 65_536
#: The capacity of that many blocks. A few nodes with repeated links can declare far more.
MAX_CONTENT_BYTES: Final = MAX_DAG_BLOCKS * MAX_BLOCK_BYTES


class FileWalk:
    """A reader for a file, or a byte range of it.

    ::

        walk = FileWalk(cid, max_bytes=…)
        while (wanted := walk.wanted) is not None:
            out.write(walk.feed(get(wanted)))

    Args:
        root: The file's CID.
        max_bytes: A larger file is rejected after its root block is read.
        offset_bytes: The start of the range.
        length_bytes: The length of the range, or None to read to the end.
    """

    #: The next block to feed, or None when the walk is finished.
    wanted: Cid | None
    #: The size of the whole file, known once the root has been fed.
    size_bytes: int | None

    def __init__(self, root: Cid, *, max_bytes: int, offset_bytes: int = 0, length_bytes: int | None = None) -> None:
        parse_cid(root)
        self.size_bytes = None
        self._root = root
        self._max_bytes = max_bytes
        self._start = offset_bytes
        self._end = max_bytes if length_bytes is None else offset_bytes + length_bytes
        self._position = 0
        self._pending: list[Link] = []
        self._blocks_read = 0
        self.wanted = root

    def feed(self, block: bytes, *, is_verified: bool = False) -> bytes:
        """Process the ``wanted`` block. With ``is_verified``, it is known to match its CID.

        Returns:
            The next bytes of the file, which are empty if the block has only links.

        Raises:
            ContentMismatch: The block does not match its CID or its declared size.
            MalformedInput: The DAG is not a file, is too large or has too many blocks.
        """
        cid = self.wanted
        if cid is None:
            raise ValueError("the walk is already finished")
        node = _parse_block(cid, block) if is_verified else _open_block(cid, block)
        if self.size_bytes is None:
            if node.size_bytes > self._max_bytes:
                raise MalformedInput(f"{cid} has {node.size_bytes} bytes; the limit is {self._max_bytes}")
            self.size_bytes = node.size_bytes
            self._end = min(self._end, node.size_bytes)
        else:
            _check_size(self._pending.pop(), node)
        self._blocks_read += 1
        self._pending.extend(reversed(node.links))
        if self._blocks_read + len(self._pending) > MAX_DAG_BLOCKS:
            raise MalformedInput(f"{self._root} has more than {MAX_DAG_BLOCKS} blocks")
        content = self._clip_to_range(node.data)
        self._skip()
        return content

    def ahead(self, number: int) -> list[Cid]:
        """Return up to ``number`` distinct upcoming blocks, for prefetching."""
        if self._blocks_read == 0:
            return [self._root]
        return [*dict.fromkeys(link.cid for link in reversed(self._pending[-number:]))]

    def _clip_to_range(self, data: bytes) -> bytes:
        offset, self._position = self._position, self._position + len(data)
        return data[max(0, self._start - offset) : max(0, self._end - offset)]

    def _skip(self) -> None:
        """Skip subtrees before the range, and stop at its end."""
        while self._pending and self._position + self._pending[-1].size_bytes <= self._start:
            self._position += self._pending.pop().size_bytes
        self.wanted = self._pending[-1].cid if self._pending and self._position < self._end else None


class MissingWalk:
    """A search for the blocks of a file that a store lacks.

    ::

        walk = MissingWalk(cid)
        while (wanted := walk.wanted) is not None:
            if walk.needs_bytes:
                walk.feed(get(wanted))
            else:
                walk.found(size(wanted))
        absent = walk.missing

    For raw blocks, only the size is needed. The children of a missing node are unknown and are not in ``missing``.

    Args:
        root: The file's CID.
        size_bytes: The declared size of the file, if there is one to verify.
    """

    wanted: Cid | None
    #: True if the ``wanted`` block must be fed. Otherwise its size is enough.
    needs_bytes: bool
    missing: list[Cid]
    #: All blocks discovered so far, including missing ones.
    seen: set[Cid]

    def __init__(self, root: Cid, *, size_bytes: int | None = None) -> None:
        self._root = root
        self.missing = []
        self.seen = {root}
        self._declared_sizes: dict[Cid, int] = {}
        #: The visits that a reader would make, per block and in total, and each node's link count per child.
        self._visit_counts: Counter[Cid] = Counter({root: 1})
        self._total_visits = 1
        self._children: dict[Cid, Counter[Cid]] = {}
        self._pending: list[tuple[Cid, Link | None]] = [
            (root, None if size_bytes is None else Link(cid=root, size_bytes=size_bytes))
        ]
        self._advance()

    def feed(self, block: bytes | None) -> None:
        """Process the ``wanted`` block, or None if the store lacks it.

        Raises:
            ContentMismatch: The block does not match its CID or its declared size.
            MalformedInput: The DAG is not a file or has too many blocks.
        """
        cid, link = self._pending.pop()
        if block is None:
            self.missing.append(cid)
        else:
            node = _open_block(cid, block)
            if link is not None:
                _check_size(link, node)
            if node.size_bytes > MAX_CONTENT_BYTES:
                raise MalformedInput(f"{self._root} has more than {MAX_CONTENT_BYTES} bytes")
            for child in node.links:
                if child.cid not in self.seen:
                    self.seen.add(child.cid)
                    self._declared_sizes[child.cid] = child.size_bytes
                    self._pending.append((child.cid, child))
                elif self._declared_sizes.get(child.cid, child.size_bytes) != child.size_bytes:
                    raise ContentMismatch(child.cid, f"{child.cid} is linked with two different sizes")
            self._children[cid] = Counter(child.cid for child in node.links)
            for child_cid, link_count in self._children[cid].items():
                self._visit(child_cid, link_count * self._visit_counts[cid])
        self._advance()

    def ahead(self, number: int) -> list[Cid]:
        """Return up to ``number`` upcoming blocks, starting with ``wanted``, for a batched lookup."""
        return [cid for cid, _ in reversed(self._pending[-number:])]

    def _visit(self, cid: Cid, count: int) -> None:
        """Count additional visits to a block and its known descendants."""
        pending = [(cid, count)]
        while pending:
            cid, count = pending.pop()
            self._visit_counts[cid] += count
            self._total_visits += count
            if self._total_visits > MAX_DAG_BLOCKS:  # also bounds the loop, since every iteration adds a visit
                raise MalformedInput(f"{self._root} has more than {MAX_DAG_BLOCKS} blocks")
            children = self._children.get(cid)
            if children is not None:
                pending += [(child, link_count * count) for child, link_count in children.items()]

    def feed_size(self, size_bytes: int | None) -> None:
        """Process the size of the ``wanted`` block, or None if the store lacks it.

        If the size differs from the declared one, the block's bytes are requested next. That distinguishes a damaged
        block, for which the store returns None, from a parent that declares a false size.
        """
        cid, link = self._pending[-1]
        if size_bytes is not None and link is not None and size_bytes != link.size_bytes:
            self.needs_bytes = True
            return
        self._pending.pop()
        if size_bytes is None:
            self.missing.append(cid)
        self._advance()

    def _advance(self) -> None:
        if not self._pending:
            self.wanted, self.needs_bytes = None, False
            return
        self.wanted = self._pending[-1][0]
        self.needs_bytes = parse_cid(self.wanted).codec is not Codec.RAW


def _open_block(cid: Cid, block: bytes) -> FileNode:
    verify_block(cid, block)
    return _parse_block(cid, block)


def _parse_block(cid: Cid, block: bytes) -> FileNode:
    if parse_cid(cid).codec is Codec.RAW:
        return FileNode(data=block, links=(), size_bytes=len(block))
    return parse_file_node(block)


def _check_size(link: Link, node: FileNode) -> None:
    if node.size_bytes != link.size_bytes:
        raise ContentMismatch(link.cid, f"{link.cid} has {node.size_bytes} bytes, but {link.size_bytes} were declared")
