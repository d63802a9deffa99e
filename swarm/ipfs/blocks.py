"""Content-addressed storage for the worker and the root: files on top of packs, and the local block directory."""

from __future__ import annotations

import math
import os
import shutil
import sys
import time
from collections.abc import Callable, Collection, Iterable
from contextlib import closing, nullcontext, suppress
from pathlib import Path
from typing import Final

import attrs
import structlog

from swarm.errors import ConfigurationError, ContentMismatch, PeerError, StoreFull
from swarm.ipfs.cid import MAX_LINKS, Codec, parse_cid
from swarm.ipfs.frames import CompressedBlock
from swarm.ipfs.index_file import IndexFile
from swarm.ipfs.legacy_blocks import LegacyBlocks, check_not_in_use
from swarm.ipfs.pack_index import PackIndex, batched
from swarm.ipfs.pack_store import ABANDONED_AFTER_S, PackStore
from swarm.ipfs.packs import PACK_BYTES, PackDirectory
from swarm.ipfs.walk import FileWalk, MissingWalk
from swarm.model import Cid
from swarm.system.files.disk_full import is_out_of_space
from swarm.system.process.portable import sync_directory

log = structlog.get_logger()

INDEX_FILE: Final = "index.sqlite"
#: Blocks per batch when copying a store. That is usually 1 MB, and at most 256 MiB.
COPY_BLOCKS: Final = 128
#: Writes leave this much of the disk free, so that a full store can still be compacted.
RESERVED_BYTES: Final = 2 * PACK_BYTES
#: The limit of that reserve on a small disk.
MAX_RESERVED_SHARE: Final = 0.25
#: The default limit for ``read``, which loads the whole file into memory.
MAX_READ_BYTES: Final = 1024 * 1024 * 1024


@attrs.frozen(kw_only=True)
class Capacity:
    """The total and free space available for blocks."""

    size_bytes: int
    free_bytes: int


def measure_usable_space(directory: Path) -> float:
    """Return the number of bytes that may be written to a disk, which is infinite if it reports no size."""
    disk = shutil.disk_usage(directory)
    return disk.free - min(RESERVED_BYTES, disk.total * MAX_RESERVED_SHARE) if disk.total else math.inf


class FileStore(PackStore):
    """A pack store with operations on single blocks and on the files that they form."""

    def put(self, cid: Cid, data: bytes) -> None:
        """Store a block durably. If it already exists, only refresh its timestamp.

        Raises:
            ContentMismatch: The data does not match the CID.
            MalformedInput: The block is too large.
            StoreFull: The size limit was reached or the disk is full. Nothing was stored.
        """
        self.put_many([(cid, data)])

    def get(self, cid: Cid) -> bytes | None:
        """Read and verify a block. Return None if it is missing or corrupt. A corrupt block is deleted."""
        return self.get_many([cid]).get(cid)

    def has(self, cid: Cid) -> bool:
        """Return True if the block exists. Unlike ``get``, this does not detect corruption."""
        return self.size(cid) is not None

    def size(self, cid: Cid) -> int | None:
        """Return a block's size in bytes, or None if it is missing."""
        return self.sizes([cid]).get(cid)

    def collect(self, keep: Iterable[Cid], *, min_age_s: float = ABANDONED_AFTER_S) -> tuple[int, int]:
        """Delete unreferenced blocks, and return their count and uncompressed size.

        Args:
            keep: The root CIDs to keep, along with their descendants. It is iterated after the cutoff time is fixed.
            min_age_s: Keep blocks stored within this time before the call, or during it. Their results may not be
                recorded yet.
        """
        used_before = self.clock() - min_age_s
        removed = self.sweep(self.reach(keep), used_before=used_before)
        self.compact()
        return removed

    def read(self, cid: Cid, *, max_bytes: int = MAX_READ_BYTES) -> bytes | None:
        """Read a file by its root CID. Return None if any block is missing.

        Raises:
            MalformedInput: The content exceeds ``max_bytes`` or is not a file.
            ContentMismatch: The blocks are inconsistent.
        """
        walk = FileWalk(cid, max_bytes=max_bytes)
        parts = []
        while (next_cid := walk.wanted) is not None:
            block = self.get(next_cid)
            if block is None:
                return None
            parts.append(walk.feed(block))
        return b"".join(parts)

    def missing(self, cid: Cid, *, size_bytes: int | None = None) -> list[Cid]:
        """Return a file's missing blocks, as far as its DAG can be traversed.

        The caller is about to rely on the blocks that are present, so they get a fresh timestamp to protect them from
        ``collect``.

        Args:
            cid: The file's root CID.
            size_bytes: The file's declared size, if any.

        Raises:
            MalformedInput: The content is not a file.
            ContentMismatch: The blocks are inconsistent with each other or with the declared size.
        """
        walk = MissingWalk(cid, size_bytes=size_bytes)
        self._walk(walk, stamp=True)
        return walk.missing

    def missing_of(self, contents: Collection[tuple[Cid, int | None]]) -> list[Cid]:
        """Apply ``missing`` to (CID, declared size) pairs. Single-block files are checked in one query."""
        single = {cid for cid, _ in contents if parse_cid(cid).codec is Codec.RAW}
        sizes = self.sizes(single, stamp=True)
        missing: dict[Cid, None] = {}
        for cid, declared_bytes in contents:
            if cid not in single:
                missing |= dict.fromkeys(self.missing(cid, size_bytes=declared_bytes))
            elif cid not in sizes:
                missing[cid] = None
            elif declared_bytes is not None and declared_bytes != sizes[cid]:
                raise ContentMismatch(cid, f"{cid} has {sizes[cid]} bytes, but {declared_bytes} were declared")
        return [*missing]

    def reach(self, roots: Iterable[Cid]) -> set[Cid]:
        """Return the CIDs that are reachable from these roots."""
        reached: set[Cid] = set()
        for root in roots:
            if parse_cid(root).codec is Codec.RAW:
                reached.add(root)
            elif root not in reached:
                walk = MissingWalk(root)
                with suppress(PeerError):  # malformed content; still count the blocks reached so far
                    self._walk(walk, stamp=False)
                reached |= walk.seen
        return reached

    def measure(self, roots: Iterable[Cid]) -> int:
        """Return the compressed size of the stored blocks of these files."""
        return sum(span.length for span in self._index.locate(self.reach(roots)).values())

    def _walk(self, walk: MissingWalk, *, stamp: bool) -> None:
        sizes: dict[Cid, int | None] = {}
        while (next_cid := walk.wanted) is not None:
            if next_cid not in sizes:
                upcoming = walk.ahead(MAX_LINKS)
                sizes = dict.fromkeys(upcoming) | self.sizes(upcoming, stamp=stamp)
            if walk.needs_bytes:
                walk.feed(self.get(next_cid))
            else:
                walk.feed_size(sizes[next_cid])


class BlockStore(FileStore):
    """Blocks stored in one directory. A directory from an earlier release is upgraded when it is opened.

    Args:
        directory: The directory, created if missing.
        max_bytes: The limit on the compressed size of all blocks, or None to use the whole disk.
        sync: Make writes survive power loss, and not only a process crash.
        clock: A source of Unix time.

    Raises:
        ConfigurationError: The directory cannot be created or written, or its index is damaged.
        StoreFull: The disk is full. Opening the directory again resumes any upgrade.
    """

    def __init__(
        self, directory: Path, *, max_bytes: int | None, sync: bool = True, clock: Callable[[], float] = time.time
    ) -> None:
        self._directory = directory
        self._max_bytes = max_bytes
        #: Returns the size of other files that count towards ``max_bytes``.
        self.other_bytes: Callable[[], int] = lambda: 0
        packs = PackDirectory(directory, sync=sync)
        try:
            directory.mkdir(parents=True, exist_ok=True)
            read_only = not os.access(directory, os.W_OK)
            with nullcontext() if read_only else packs.lock():
                check_not_in_use(directory)
                if not packs.path.exists():
                    packs.path.mkdir()
                    sync_directory(directory)
                    sync_directory(directory.parent)
                self._file = IndexFile(directory / INDEX_FILE, sync=sync)
                super().__init__(packs, PackIndex(self._file), clock=clock, read_only=read_only)
                if not read_only:
                    self.repair()
                    self._upgrade()
        except OSError as exc:
            if is_out_of_space(exc):
                raise StoreFull(str(directory)) from exc
            raise ConfigurationError(
                f"cannot use the block directory {directory}: {exc.strerror}",
                hint="choose a directory that this user can write to",
            ) from exc

    def total_bytes(self) -> int:
        """Return the uncompressed size of all blocks."""
        return self._file.total_bytes()

    def stored_bytes(self) -> int:
        """Return the compressed size of all blocks, which is what ``max_bytes`` limits."""
        return self._file.stored_bytes()

    def capacity(self) -> Capacity:
        """Return the capacity, taking both the size limit and the free disk space into account."""
        disk = shutil.disk_usage(self._directory)
        usable_bytes = int(min(max(0, measure_usable_space(self._directory)), sys.maxsize))
        if self._max_bytes is None:
            return Capacity(size_bytes=disk.total, free_bytes=usable_bytes)
        left_bytes = max(0, self._max_bytes - self.stored_bytes() - self.other_bytes())
        return Capacity(size_bytes=self._max_bytes, free_bytes=min(left_bytes, usable_bytes))

    def measure_total_room(self) -> int:
        """Return the number of bytes that would fit if the store and the other files were deleted."""
        room_bytes = measure_usable_space(self._directory) + self.stored_bytes() + self.other_bytes()
        return int(min(room_bytes, sys.maxsize if self._max_bytes is None else self._max_bytes))

    def compact(self) -> int:
        freed_bytes = super().compact()
        self._file.shrink()
        return freed_bytes

    def _check_space(self, blocks: Collection[CompressedBlock]) -> None:
        needed_bytes = sum(min(len(block.frame), block.size_bytes) for block in blocks)
        if self._max_bytes is not None and self.stored_bytes() + self.other_bytes() + needed_bytes > self._max_bytes:
            raise StoreFull(str(self._directory), limit_bytes=self._max_bytes)
        if needed_bytes > measure_usable_space(self._directory):
            raise StoreFull(str(self._directory))

    def _upgrade(self) -> None:
        """Copy blocks from the old layout into packs. Nothing is deleted until all of them have been copied."""
        with closing(LegacyBlocks(self._directory)) as legacy:
            for number, cids in enumerate(batched(legacy.cids(), COPY_BLOCKS)):
                if number % 1_000 == 0:
                    log.info("store_upgrading", directory=str(self._directory), blocks_done=number * COPY_BLOCKS)
                copied = self.sizes(cids)
                if blocks := legacy.get_compressed([cid for cid in cids if cid not in copied]):
                    self._add(blocks.values())
            legacy.remove()
