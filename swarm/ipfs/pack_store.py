"""Compressed blocks in packs, on a local disk or in a bucket.

A batch is written to a pack and then indexed in one transaction, so a crash leaves at most unindexed bytes. Deleting a
block removes its index entry, and compaction later reclaims the space. Readers take no lock: if a block has moved, they
look it up again.

All methods are blocking, and safe across threads and processes.
"""

from __future__ import annotations

import heapq
import math
import secrets
import time
from collections.abc import Callable, Collection, Container, Iterable, Iterator, Mapping
from itertools import groupby
from typing import Final

import structlog

from swarm.errors import ContentMismatch, MalformedInput
from swarm.ipfs.cid import MAX_BLOCK_BYTES, verify_block
from swarm.ipfs.frames import CompressedBlock, compress, declared_size, decompress
from swarm.ipfs.pack_index import PAGE_ROWS, PackIndex, PackRow, batched
from swarm.ipfs.packs import HEADER_BYTES, PACK_BYTES, Packs, Span, decode_records, encode_records, format_pack_name
from swarm.model import Cid

log = structlog.get_logger()

#: A write or upload that is still incomplete after this time belongs to a crashed process.
ABANDONED_AFTER_S: Final = 3600.0
#: Compaction rewrites a pack once this share of it is garbage.
MIN_GARBAGE_SHARE: Final = 0.1
#: Compaction also merges packs below this size. In a bucket, every batch starts as a separate pack.
SMALL_PACK_BYTES: Final = PACK_BYTES // 16
#: Blocks moved per transaction. This bounds memory, and the time that writers wait, if the blocks are tiny.
MAX_MOVED_BLOCKS: Final = 20_000
#: A pack's number is its creation time in seconds followed by random bits, so a restored index reuses no number.
_RANDOM_BITS: Final = 30


class PackStore:
    """Blocks in packs, located through an index.

    Args:
        packs: The storage for packs.
        index: The index.
        clock: A source of Unix time.
        read_only: Skip damaged blocks without updating the index.
    """

    def __init__(
        self, packs: Packs, index: PackIndex, *, clock: Callable[[], float] = time.time, read_only: bool = False
    ) -> None:
        self.clock = clock
        self._packs = packs
        self._index = index
        self._read_only = read_only

    def close(self) -> None:
        """Close the index. A sweep or compaction in another thread fails at its next step."""
        self._index.close()

    # ── writing ───────────────────────────────────────────────────────────────────────────────────────────────────

    def put_many(self, blocks: Collection[tuple[Cid, bytes]]) -> None:
        """Store blocks durably and atomically. Existing blocks only get a fresh timestamp.

        Raises:
            ContentMismatch: A block does not match its CID.
            MalformedInput: A block is too large.
            StoreFull: The size limit was reached or the disk is full.
        """
        for cid, data in blocks:
            check_block(cid, data)
        self.put_compressed([CompressedBlock(cid, len(data), compress(data)) for cid, data in blocks])

    def put_compressed(self, blocks: Iterable[CompressedBlock]) -> None:
        """Store blocks that are already verified and compressed. See ``put_many``."""
        new = {block.cid: block for block in blocks}
        with self._packs.lock():
            for cid in self._index.touch(new, self.clock()):
                del new[cid]
            if new:
                self._check_space(new.values())
                self._add(new.values())

    def _check_space(self, blocks: Collection[CompressedBlock]) -> None:
        """Raise ``StoreFull`` if the blocks do not fit. There is no limit by default."""

    def _add(self, blocks: Collection[CompressedBlock]) -> None:
        pack, spans = self._write(blocks, append=True)
        self._index.add(pack, spans, {block.cid: block.size_bytes for block in blocks}, self.clock())

    def _write(self, blocks: Collection[CompressedBlock], *, append: bool) -> tuple[PackRow, dict[Cid, Span]]:
        """Write blocks to a pack. The caller holds the lock until it has indexed them."""
        newest = self._index.newest_pack() if self._packs.can_append else None
        if append and newest and newest.size_bytes < PACK_BYTES:
            pack, position = newest
        else:
            # The new pack must sort last, or writers would keep appending to one that is being compacted.
            base = max(int(self.clock()) << _RANDOM_BITS, newest.pack if newest else 0)
            pack, position = base + 1 + secrets.randbits(_RANDOM_BITS), 0
            self._index.add_pack(pack)
        self._packs.write(pack, position, encode_records(blocks))
        spans = {}
        for block in blocks:
            spans[block.cid] = Span(pack, position + HEADER_BYTES, len(block.frame))
            position += HEADER_BYTES + len(block.frame)
        return PackRow(pack, position), spans

    # ── reading ───────────────────────────────────────────────────────────────────────────────────────────────────

    def get_many(self, cids: Collection[Cid]) -> dict[Cid, bytes]:
        """Read and verify blocks, omitting missing ones. A corrupt block is deleted, so that it can be stored again."""
        return {cid: data for cid, _, data in self._read(cids)}

    def get_compressed(self, cids: Collection[Cid]) -> dict[Cid, CompressedBlock]:
        """Read and verify blocks like ``get_many``, but return their frames."""
        return {cid: CompressedBlock(cid, len(data), frame) for cid, frame, data in self._read(cids)}

    def get_unverified(self, cid: Cid) -> CompressedBlock | None:
        """Return a block that may be damaged. If it is missing or fails its receiver's check, use ``get_many``."""
        frame = dict(_read_frames(self._packs, self._index.locate([cid]))).get(cid)
        try:
            return None if frame is None else CompressedBlock(cid, declared_size(frame), frame)
        except MalformedInput:
            return None

    def sizes(self, cids: Collection[Cid], *, stamp: bool = False) -> dict[Cid, int]:
        """Return the uncompressed sizes of the blocks that exist. With ``stamp``, also refresh their timestamps."""
        return self._index.touch(cids, self.clock()) if stamp else self._index.sizes(cids)

    def cids(self) -> Iterator[Cid]:
        """Yield all CIDs in arbitrary order. Blocks added or deleted concurrently may be omitted."""
        return self._index.cids()

    def _read(self, cids: Collection[Cid]) -> Iterator[tuple[Cid, bytes, bytes]]:
        """Yield each block's CID, frame and data. A block is damaged if it fails twice at the same location."""
        failed: dict[Cid, Span] = {}
        while spans := self._index.locate(cids):
            cids, is_pack_missing = [], False
            for cid, frame in _read_frames(self._packs, spans):
                if frame is not None and (data := _decompress_verified(cid, frame)) is not None:
                    yield cid, frame, data
                elif failed.get(cid) != spans[cid]:
                    failed[cid] = spans[cid]
                    cids.append(cid)
                elif frame is None and not self._read_only:
                    is_pack_missing = True
                    cids.append(cid)
                else:
                    log.warning("block_rotted", cid=cid, pack=format_pack_name(spans[cid].pack))
                    if not self._read_only:
                        self._index.discard(cid, spans[cid])
            if is_pack_missing and not self.repair():
                moved = self._index.locate(cids)  # another process may have repaired the index
                cids = [cid for cid, span in moved.items() if span != spans[cid]]

    # ── deleting ──────────────────────────────────────────────────────────────────────────────────────────────────

    def delete(self, cid: Cid) -> bool:
        """Delete a block and return True if it existed. ``compact`` reclaims its space."""
        return bool(self.delete_many([cid]))

    def delete_many(self, cids: Iterable[Cid]) -> int:
        """Delete blocks in one transaction, and return the number that existed."""
        return len(self._index.delete(cids, used_before=math.inf))

    def sweep(self, live: Container[Cid], *, used_before: float) -> tuple[int, int]:
        """Delete blocks that are neither live nor used after a time, and return their count and uncompressed size."""
        count = size_bytes = 0
        for garbage in batched((cid for cid in self.cids() if cid not in live), PAGE_ROWS):
            with self._packs.lock():
                sizes = self._index.delete(garbage, used_before=used_before)
            count += len(sizes)
            size_bytes += sum(sizes)
        return count, size_bytes

    def compact(self) -> int:
        """Reclaim the space of deleted blocks, and return the number of bytes freed."""
        # Empty packs go first, because deleting them needs no free space.
        empty = (row.pack for row, used_bytes in self._index.pack_usage() if not used_bytes)
        freed_bytes = sum(map(self._delete_empty_packs, batched(empty, PAGE_ROWS)))
        self.repair()
        for group in _plan_compaction(self._index.pack_usage()):
            log.info("compaction_started", packs=len(group))
            has_target = False
            while blocks := self.get_compressed(self._index.cids_in(group, limit=MAX_MOVED_BLOCKS)):
                with self._packs.lock():
                    pack, spans = self._write(blocks.values(), append=has_target)
                    self._index.move(pack, spans)
                has_target = True
                freed_bytes -= sum(HEADER_BYTES + span.length for span in spans.values())
            freed_bytes += self._delete_empty_packs(group)
            log.info("compaction_finished", packs=len(group))
        return max(0, freed_bytes)

    def _delete_empty_packs(self, packs: Iterable[int]) -> int:
        with self._packs.lock():
            deleted = self._index.delete_empty_packs(packs)
            for row in deleted:
                self._packs.delete(row.pack)
        return sum(row.size_bytes for row in deleted)

    # ── repair ────────────────────────────────────────────────────────────────────────────────────────────────────

    def repair(self) -> bool:
        """Reconcile the index with the packs that exist. Return True if any were missing.

        An unindexed pack is usually left by a crash. But if the index was lost or restored from a backup, it may hold
        the only copy of a result. Its blocks are therefore stored again, and the next sweep decides which to keep.
        """
        with self._packs.lock():
            self._index_tail()
            missing, unfinished = [], []
            for pack, indexed_bytes, actual_bytes in _join_listings(self._index.packs(), self._packs.scan()):
                # The two listings are not one snapshot, so each difference is checked again.
                if indexed_bytes is None and not self._index.has_pack(pack):
                    self._import_pack(pack, actual_bytes)
                elif indexed_bytes == 0:
                    unfinished.append((pack, actual_bytes))
                elif actual_bytes is None and None in self._packs.read([Span(pack, 0, 1)]):
                    missing += [pack] if self._index.has_pack(pack) else []
            for pack, actual_bytes in unfinished:
                is_abandoned = self.clock() - (pack >> _RANDOM_BITS) > ABANDONED_AFTER_S
                # If the index was backed up during a compaction, the missing blocks are in an unfinished pack.
                if (is_abandoned or missing) and self._index.delete_empty_packs([pack]):
                    self._import_pack(pack, actual_bytes)
            for pack in missing:
                if count := self._index.delete_pack(pack):
                    log.warning("pack_lost", pack=format_pack_name(pack), blocks=count)
        return bool(missing)

    def _index_tail(self) -> None:
        """Index the blocks beyond the recorded end of the newest pack, which the next write would overwrite."""
        if not self._packs.can_append or (newest := self._index.newest_pack()) is None:
            return
        pack, start = newest
        end = dict(self._packs.scan()).get(pack, 0)
        if end <= start or not (tail := next(iter(self._packs.read([Span(pack, start, end - start)])))):
            return
        spans, sizes, position = {}, {}, 0
        for block in decode_records(tail):
            position = tail.index(block.frame, position)
            spans[block.cid], sizes[block.cid] = Span(pack, start + position, len(block.frame)), block.size_bytes
        if spans:
            self._packs.write(pack, end, b"")  # syncs the pack, in case its writer crashed before doing so
            self._index.add(PackRow(pack, end), spans, sizes, self.clock())
            log.info("pack_reindexed", pack=format_pack_name(pack), blocks=len(spans))

    def _import_pack(self, pack: int, size_bytes: int | None) -> None:
        if size_bytes and (content := next(iter(self._packs.read([Span(pack, 0, size_bytes)])))):
            if blocks := list(decode_records(content)):
                self._add(blocks)
            skipped_bytes = len(content) - sum(HEADER_BYTES + len(block.frame) for block in blocks)
            report = log.warning if skipped_bytes else log.info
            report("pack_reindexed", pack=format_pack_name(pack), blocks=len(blocks), unreadable_bytes=skipped_bytes)
        self._packs.delete(pack)


def check_block(cid: Cid, data: bytes) -> None:
    """Validate a block before storing it.

    Raises:
        ContentMismatch: The data does not match the CID.
        MalformedInput: The block is too large.
    """
    if len(data) > MAX_BLOCK_BYTES:
        raise MalformedInput(f"the block has {len(data)} bytes, but at most {MAX_BLOCK_BYTES} are allowed")
    verify_block(cid, data)


def _decompress_verified(cid: Cid, frame: bytes) -> bytes | None:
    try:
        data = decompress(frame)
        verify_block(cid, data)
    except (MalformedInput, ContentMismatch):
        return None
    return data


def _read_frames(packs: Packs, spans: Mapping[Cid, Span]) -> Iterator[tuple[Cid, bytes | None]]:
    """Read frames in stored order, with one read for each run of nearby frames."""
    runs: list[Span] = []
    members: list[list[Cid]] = []
    for span, cid in sorted((span, cid) for cid, span in spans.items()):
        run = runs[-1] if runs else None
        if run and run.pack == span.pack and span.start - (run.start + run.length) <= packs.max_gap_bytes:
            runs[-1] = Span(run.pack, run.start, span.start + span.length - run.start)
            members[-1].append(cid)
        else:
            runs.append(span)
            members.append([cid])
    for run, cids, content in zip(runs, members, packs.read(runs), strict=True):
        for cid in cids:
            start = spans[cid].start - run.start
            yield cid, None if content is None else content[start : start + spans[cid].length]


def _plan_compaction(usage: Iterable[tuple[PackRow, int]]) -> Iterator[list[int]]:
    """Group the packs that are worth rewriting, so that the remaining blocks of each group fill about one pack."""
    group: list[int] = []
    group_bytes, has_garbage = 0, False
    for (pack, size_bytes), used_bytes in usage:
        is_sparse = size_bytes - used_bytes >= size_bytes * MIN_GARBAGE_SHARE
        if not is_sparse and size_bytes >= SMALL_PACK_BYTES:
            continue
        if group and (group_bytes + used_bytes > PACK_BYTES or len(group) == PAGE_ROWS):
            yield group
            group, group_bytes, has_garbage = [], 0, False
        group.append(pack)
        group_bytes += used_bytes
        has_garbage |= used_bytes < size_bytes
    if has_garbage or len(group) > 1:
        yield group


def _join_listings(
    indexed: Iterable[tuple[int, int]], actual: Iterable[tuple[int, int]]
) -> Iterator[tuple[int, int | None, int | None]]:
    """Merge two sorted listings, and yield each pack with its size in each of them."""
    entries = heapq.merge(((pack, 0, size) for pack, size in indexed), ((pack, 1, size) for pack, size in actual))
    for pack, group in groupby(entries, key=lambda entry: entry[0]):
        sizes = {side: size for _, side, size in group}
        yield pack, sizes.get(0), sizes.get(1)
