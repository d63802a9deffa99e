"""A directory of blocks by CID; used by the worker and by the root.

A block is there whole or not at all. Small ones go into one SQLite file, those that come together with one sync. A
longer one becomes a file: written beside, synced, renamed, and its directory synced, before ``put`` returns. What is
read is checked against its CID; a block that rotted on disk counts as absent and may be put again.
All methods are synchronous and may be called from many threads. Which blocks are worth keeping is not known here.
"""

from __future__ import annotations

import errno
import math
import os
import secrets
import shutil
import threading
import time
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

import attrs
import structlog

from swarm.content.cid import MAX_BLOCK_BYTES, Codec, parse_cid, verify_block
from swarm.content.walk import FileWalk, MissingWalk
from swarm.errors import ConfigurationError, ContentMismatch, MalformedInput, PeerError, StoreFull
from swarm.model import Cid
from swarm.storage.small_blocks import SmallBlocks

log = structlog.get_logger()

#: Blocks lie in sub-directories named by two characters of the CID: its last is not evenly spread (it has stray bits).
SHARD: Final = slice(-3, -1)
#: A file half-written by a process that died. No write takes so long, so a living process's isn't taken away.
ABANDONED_AFTER_S: Final = 3600.0
#: When the cap seems reached the disk is measured again, since another process may have removed blocks; so seldom.
REMEASURE_AFTER_S: Final = 60.0
#: What a disk says when it has no room: its own, the user's quota, or a file-size limit.
FULL: Final = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG})
#: What is kept together in one file; a longer block costs about as much as a file of its own.
SMALL_BYTES: Final = 256 * 1024
SMALL_FILE: Final = "small.sqlite"
#: ``read`` without a cap of its own takes what fits memory.
MAX_READ_BYTES: Final = 1024 * 1024 * 1024


@attrs.frozen(kw_only=True)
class Room:
    """What blocks may take, and what is left of it."""

    size_bytes: int
    free_bytes: int


class BlockStore:
    """Blocks in one directory.

    Args:
        directory: made where it isn't there.
        max_bytes: the cap of all blocks together; None: the disk's.
        sync: whether what was put survives a power cut; else it survives a kill.
        clock: Unix time, seconds; of the kind that file times are in.

    Raises:
        ConfigurationError: the directory can't be made or written.
    """

    def __init__(
        self, directory: Path, *, max_bytes: int | None, sync: bool = True, clock: Callable[[], float] = time.time
    ) -> None:
        self._directory = directory
        self._sync = sync
        self._small: SmallBlocks | None = None
        self._incoming = directory / "incoming"
        self._max_bytes = max_bytes
        self.clock = clock
        self._changed = threading.Condition()
        self._landing: set[Cid] = set()
        self._putting = threading.Lock()
        self._total_bytes: int | None = None
        self._measured_at = 0.0
        try:
            self._incoming.mkdir(parents=True, exist_ok=True)
            _sync_directory(directory.parent)
            self._remove_abandoned()
        except OSError as fault:
            raise ConfigurationError(
                f"the block directory {directory} can't be used: {fault.strerror}",
                hint="name a directory that this user may write",
            ) from fault

    # ── one block ─────────────────────────────────────────────────────────────────────────────────────────────────

    def put(self, cid: Cid, data: bytes) -> None:
        """Keep a block; durable when it returns. One that is there already is only marked as used just now.

        Raises:
            ContentMismatch: the bytes aren't those of the CID.
            MalformedInput: it is longer than a block may be.
            StoreFull: it doesn't fit the cap or the disk; nothing of it was stored.
        """
        self.put_many([(cid, data)])

    def _put_file(self, cid: Cid, data: bytes) -> None:
        path = self._path(cid)
        with self._alone(cid):
            if self.sizes([cid], stamp=True):
                return
            with self._reserved(len(data)):
                try:
                    self._land(path, data)
                except OSError as fault:
                    if fault.errno in FULL:
                        raise StoreFull(str(self._directory)) from fault
                    raise

    def get(self, cid: Cid) -> bytes | None:
        """Read a block, checked against its CID; None where it isn't there, or has rotted (it is then removed)."""
        return self.get_many([cid]).get(cid)

    def _checked(self, cid: Cid, data: bytes) -> bytes | None:
        try:
            verify_block(cid, data)
        except ContentMismatch:
            log.warning("block_rotted", cid=cid, size_bytes=len(data))
            try:
                self.delete(cid)
            except ConfigurationError:  # the file around it is damaged as well
                if self._small is not None:
                    self._small.damaged.add(cid)
            return None
        return data

    def has(self, cid: Cid) -> bool:
        """Whether the block is there. Only ``get`` finds out whether it has rotted."""
        return self.size(cid) is not None

    def size(self, cid: Cid) -> int | None:
        """The length of a block, bytes; None where it isn't there."""
        return self.sizes([cid]).get(cid)

    def delete(self, cid: Cid) -> bool:
        """Remove a block. Returns whether it was there."""
        return self._remove(cid) is not None

    # ── several blocks ────────────────────────────────────────────────────────────────────────────────────────────

    def put_many(self, blocks: Collection[tuple[Cid, bytes]]) -> None:
        """Keep blocks as ``put`` does, the small ones with one write and one sync.

        Raises:
            ContentMismatch, MalformedInput: as in ``put``; nothing was stored.
            StoreFull: they don't fit the cap or the disk; some may have been stored, and may be put again.
        """
        for cid, data in blocks:
            check_block(cid, data)
        damaged = self._small.damaged if self._small is not None else ()
        small = {cid: data for cid, data in blocks if len(data) <= SMALL_BYTES and cid not in damaged}
        for cid, data in blocks:
            if cid not in small:
                self._put_file(cid, data)
        if not small:
            return
        together = self._make_small_blocks()
        with self._putting:  # so that a block that two threads put takes its room once
            if known := together.sizes(small):
                together.stamp(known, at=self.clock())
            new = [(cid, data) for cid, data in small.items() if cid not in known]
            if new:
                with self._reserved(sum(len(data) for _, data in new)):
                    together.put(new, at=self.clock())

    def get_many(self, cids: Collection[Cid]) -> dict[Cid, bytes]:
        """Read those of these blocks that are there, each checked as ``get`` does."""
        paths = {cid: self._path(cid) for cid in cids}
        small = self._small_blocks()
        found = small.get(paths) if small is not None else {}
        for cid in paths.keys() - found.keys():
            with suppress(FileNotFoundError):
                found[cid] = paths[cid].read_bytes()
        return {cid: data for cid, read in found.items() if (data := self._checked(cid, read)) is not None}

    def sizes(self, cids: Collection[Cid], *, stamp: bool = False) -> dict[Cid, int]:
        """The lengths of those of these blocks that are there; with ``stamp`` they count as put just now."""
        names = {cid: self._name(cid) for cid in cids}
        small = self._small_blocks()
        found = small.sizes(names) if small is not None else {}
        if small is not None and found and stamp:
            small.stamp(found, at=self.clock())
        for cid in names.keys() - found.keys():
            with suppress(FileNotFoundError):
                found[cid] = os.stat(names[cid]).st_size
                if stamp:
                    self._stamp(names[cid])
        return found

    # ── all blocks ────────────────────────────────────────────────────────────────────────────────────────────────

    def cids(self) -> Iterator[Cid]:
        """The CIDs of all blocks, in no order. Blocks that come or go meanwhile may be left out."""
        yield from (entry.name for entry in self._entries())
        if (small := self._small_blocks()) is not None:
            yield from small.cids()

    def total_bytes(self) -> int:
        """The length of all blocks together; measured once, then counted."""
        with self._changed:
            return self._count()

    def room(self) -> Room:
        """What blocks may take: the cap, where there is one and the disk has that much left, else the disk."""
        disk = shutil.disk_usage(self._directory)
        if self._max_bytes is None:
            return Room(size_bytes=disk.total, free_bytes=disk.free)
        left_bytes = max(0, self._max_bytes - self.total_bytes())
        return Room(size_bytes=self._max_bytes, free_bytes=min(left_bytes, disk.free))

    def collect(self, keep: Iterable[Cid], *, min_age_s: float = ABANDONED_AFTER_S) -> tuple[int, int]:
        """Remove what no kept content needs.

        Args:
            keep: the roots of the contents to keep, with all blocks under them; read once the call has begun.
            min_age_s: spare what was put within so many seconds before the call, and all that is put during it: its
                result may not be recorded yet.

        Returns:
            How many blocks were removed, and their bytes.
        """
        put_before = self.clock() - min_age_s
        kept = self.reach(keep)
        removed = [
            size_bytes
            for entry in self._entries()
            if entry.name not in kept
            if (size_bytes := self._remove(entry.name, put_before=put_before)) is not None
        ]
        if (small := self._small_blocks()) is not None:
            freed = small.delete([cid for cid in small.cids() if cid not in kept], put_before=put_before)
            if freed:
                small.shrink()
            self._add(-sum(freed))
            removed += freed
        return len(removed), sum(removed)

    # ── contents ──────────────────────────────────────────────────────────────────────────────────────────────────

    def read(self, cid: Cid, *, max_bytes: int = MAX_READ_BYTES) -> bytes | None:
        """Read a content by its root; None where a block of it isn't there.

        Raises:
            MalformedInput: it is longer than ``max_bytes``, or isn't a file.
            ContentMismatch: its blocks contradict each other.
        """
        walk = FileWalk(cid, max_bytes=max_bytes)
        parts = []
        while (wanted := walk.wanted) is not None:
            block = self.get(wanted)
            if block is None:
                return None
            parts.append(walk.feed(block))
        return b"".join(parts)

    def missing(self, cid: Cid, *, size_bytes: int | None = None) -> list[Cid]:
        """The blocks of a content that aren't there, as far as they can be known.

        Those that are there count as put just now: who asks is about to rely on them, so ``collect`` spares them.

        Args:
            cid: the root of the content.
            size_bytes: what somebody says that it holds; None: nothing is said.

        Raises:
            MalformedInput: it isn't a file.
            ContentMismatch: its blocks contradict each other, or what is said.
        """
        walk = MissingWalk(cid, size_bytes=size_bytes)
        self._run(walk, stamp=True)
        return walk.missing

    def missing_of(self, contents: Collection[tuple[Cid, int | None]]) -> list[Cid]:
        """What ``missing`` says of several contents, each with its said size; single blocks are looked for together."""
        single = {cid for cid, _ in contents if parse_cid(cid).codec is Codec.RAW}
        sizes = self.sizes(single, stamp=True)
        missing: dict[Cid, None] = {}
        for cid, said_bytes in contents:
            if cid not in single:
                missing |= dict.fromkeys(self.missing(cid, size_bytes=said_bytes))
            elif cid not in sizes:
                missing[cid] = None
            elif said_bytes is not None and said_bytes != sizes[cid]:
                raise ContentMismatch(cid, f"{cid} has {sizes[cid]} bytes where {said_bytes} are said")
        return [*missing]

    def reach(self, roots: Iterable[Cid]) -> set[Cid]:
        """The blocks of contents, as far as they can be known."""
        reached: set[Cid] = set()
        for root in roots:
            if root not in reached:
                walk = MissingWalk(root)
                with suppress(PeerError):  # no result names such a content; what was reached counts all the same
                    self._run(walk, stamp=False)
                reached |= walk.seen
        return reached

    def _run(self, walk: MissingWalk, *, stamp: bool) -> None:
        while (wanted := walk.wanted) is not None:
            size_bytes = self.sizes([wanted], stamp=stamp).get(wanted)
            if walk.needs_bytes:
                walk.feed(self.get(wanted))
            else:
                walk.found(size_bytes)

    # ── the disk ──────────────────────────────────────────────────────────────────────────────────────────────────

    def _path(self, cid: Cid) -> Path:
        return Path(self._name(cid))

    def _name(self, cid: Cid) -> str:
        parse_cid(cid)  # a name from outside never becomes a path of another shape
        return f"{self._directory}/{cid[SHARD]}/{cid}"

    def _small_blocks(self) -> SmallBlocks | None:
        """The file of small blocks; None where there is none. Another process may make it at any time."""
        if self._small is None and (self._directory / SMALL_FILE).exists():
            return self._make_small_blocks()
        return self._small

    def _make_small_blocks(self) -> SmallBlocks:
        with self._changed:
            if self._small is None:
                self._small = SmallBlocks(self._directory / SMALL_FILE, sync=self._sync)
            return self._small

    @contextmanager
    def _alone(self, cid: Cid) -> Iterator[None]:
        """One thread a CID: the second one finds the block landed, and durable, not on its way."""
        with self._changed:
            self._changed.wait_for(lambda: cid not in self._landing)
            self._landing.add(cid)
        try:
            yield
        finally:
            with self._changed:
                self._landing.discard(cid)
                self._changed.notify_all()

    @contextmanager
    def _reserved(self, size_bytes: int) -> Iterator[None]:
        """Count bytes in before they are written, so that threads together keep the cap."""
        with self._changed:
            if self._max_bytes is not None:
                room_bytes = self._max_bytes - size_bytes
                if self._count() > room_bytes and self.clock() - self._measured_at >= REMEASURE_AFTER_S:
                    self._total_bytes = None
                if self._count() > room_bytes:
                    raise StoreFull(str(self._directory), limit_bytes=self._max_bytes)
            self._add(size_bytes)
        try:
            yield
        except BaseException:
            self._add(-size_bytes)
            raise

    def _add(self, size_bytes: int) -> None:
        with self._changed:
            if self._total_bytes is not None:
                self._total_bytes += size_bytes

    def _count(self) -> int:
        if self._total_bytes is None:
            self._measured_at = self.clock()
            self._total_bytes = sum(_size_of(entry) for entry in self._entries())
            if (small := self._small_blocks()) is not None:
                self._total_bytes += small.total_bytes()
        return self._total_bytes

    def _remove(self, cid: Cid, *, put_before: float = math.inf) -> int | None:
        """Remove a block, unless it was put later than that; returns its length if it was removed."""
        path = self._path(cid)
        with self._alone(cid):
            # Small blocks that an earlier version kept are files, so it may be there in both ways.
            small = self._small_blocks()
            freed = small.delete([cid], put_before=put_before) if small is not None else []
            with suppress(FileNotFoundError):
                status = path.stat()
                if status.st_mtime <= put_before:
                    path.unlink()
                    freed.append(status.st_size)
            self._add(-sum(freed))
            return sum(freed) if freed else None

    def _land(self, path: Path, data: bytes) -> None:
        temporary = self._incoming / f"{path.name}.{secrets.token_hex(4)}"
        try:
            with temporary.open("xb") as file:
                file.write(data)
                file.flush()
                self._stamp(file.fileno())
                if self._sync:
                    os.fsync(file.fileno())
            try:
                temporary.rename(path)
            except FileNotFoundError:
                path.parent.mkdir(exist_ok=True)
                _sync_directory(self._directory)
                temporary.rename(path)
        except BaseException:
            temporary.unlink(missing_ok=True)
            raise
        if self._sync:
            _sync_directory(path.parent)

    def _stamp(self, file: Path | str | int) -> None:
        """Note when a block was last put, by the clock that its age is later told by."""
        now = self.clock()
        os.utime(file, (now, now))

    def _entries(self) -> Iterator[os.DirEntry[str]]:
        """All block files, a shard at a time."""
        with os.scandir(self._directory) as shards:
            names = [shard.name for shard in shards if shard.name != self._incoming.name and shard.is_dir()]
        for name in names:
            with os.scandir(self._directory / name) as files:
                entries = [file for file in files if _is_block(file.name, name)]
            yield from entries

    def _remove_abandoned(self) -> None:
        for path in list(self._incoming.iterdir()):
            with suppress(FileNotFoundError):  # another process was faster
                if self.clock() - path.stat().st_mtime >= ABANDONED_AFTER_S:
                    path.unlink()


def check_block(cid: Cid, data: bytes) -> None:
    """Check a block before it is kept.

    Raises:
        ContentMismatch: the bytes aren't those of the CID.
        MalformedInput: it is longer than a block may be.
    """
    if len(data) > MAX_BLOCK_BYTES:
        raise MalformedInput(f"a block of {len(data)} bytes where at most {MAX_BLOCK_BYTES} are taken")
    verify_block(cid, data)


def _is_block(name: str, shard: str) -> bool:
    try:
        parse_cid(name)
    except MalformedInput:
        return False
    return name[SHARD] == shard


def _size_of(entry: os.DirEntry[str]) -> int:
    try:
        return entry.stat().st_size
    except FileNotFoundError:
        return 0


def _sync_directory(directory: Path) -> None:
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
