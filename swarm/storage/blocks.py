"""A content-addressed block directory, used by the worker and the root.

Writes are atomic. Small blocks share one SQLite file, with one sync per batch. A large block is written to a temporary
file, synced and renamed, and its directory is synced before ``put`` returns. Reads are verified against the CID. A
corrupt block counts as missing and can be stored again.

All methods are blocking and thread-safe. The caller decides which blocks to keep.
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

#: The two CID characters that name a block's subdirectory. The last one is skewed by padding bits.
SHARD: Final = slice(-3, -1)
#: A temporary file this old was left by a crashed process. No live write takes this long.
ABANDONED_AFTER_S: Final = 3600.0
#: Minimum interval between recounts at the size limit. Another process may have deleted blocks.
REMEASURE_AFTER_S: Final = 60.0
#: Errors for a full disk, an exceeded quota and a file size limit.
DISK_FULL_ERRNOS: Final = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG})
#: Blocks up to this size go into SQLite. For larger ones, a separate file is about as fast.
SMALL_BYTES: Final = 256 * 1024
SMALL_FILE: Final = "small.sqlite"
#: The default limit for ``read``, which loads the whole file into memory.
MAX_READ_BYTES: Final = 1024 * 1024 * 1024


@attrs.frozen(kw_only=True)
class Capacity:
    """The total and free space available for blocks."""

    size_bytes: int
    free_bytes: int


class BlockStore:
    """Blocks stored in one directory.

    Args:
        directory: The directory, created if missing.
        max_bytes: The limit on the total size of all blocks, or None to use the whole disk.
        sync: Make writes survive power loss, and not only a process crash.
        clock: A source of Unix time, comparable with file timestamps.

    Raises:
        ConfigurationError: The directory cannot be created or written.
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
        self._locked_cids: set[Cid] = set()
        self._small_write_lock = threading.Lock()
        self._total_bytes: int | None = None
        self._measured_at = 0.0
        try:
            self._incoming.mkdir(parents=True, exist_ok=True)
            _sync_directory(directory.parent)
            self._remove_abandoned()
        except OSError as exc:
            raise ConfigurationError(
                f"cannot use the block directory {directory}: {exc.strerror}",
                hint="choose a directory that this user can write to",
            ) from exc

    # ── one block ─────────────────────────────────────────────────────────────────────────────────────────────────

    def put(self, cid: Cid, data: bytes) -> None:
        """Store a block durably. If it already exists, only refresh its timestamp.

        Raises:
            ContentMismatch: The data does not match the CID.
            MalformedInput: The block is too large.
            StoreFull: The size limit was reached or the disk is full. Nothing was stored.
        """
        self.put_many([(cid, data)])

    def _put_file(self, cid: Cid, data: bytes) -> None:
        path = self._path(cid)
        with self._lock_block(cid):
            if self.sizes([cid], stamp=True):
                return
            with self._reserve_space(len(data)):
                try:
                    self._write_atomically(path, data)
                except OSError as exc:
                    if exc.errno in DISK_FULL_ERRNOS:
                        raise StoreFull(str(self._directory)) from exc
                    raise

    def get(self, cid: Cid) -> bytes | None:
        """Read and verify a block. Return None if it is missing or corrupt. A corrupt block is deleted."""
        return self.get_many([cid]).get(cid)

    def _verify_or_discard(self, cid: Cid, data: bytes) -> bytes | None:
        try:
            verify_block(cid, data)
        except ContentMismatch:
            log.warning("block_rotted", cid=cid, size_bytes=len(data))
            try:
                self.delete(cid)
            except ConfigurationError:  # the SQLite file is corrupt too
                if self._small is not None:
                    self._small.damaged.add(cid)
            return None
        return data

    def has(self, cid: Cid) -> bool:
        """Return True if the block exists. Unlike ``get``, this does not detect corruption."""
        return self.size(cid) is not None

    def size(self, cid: Cid) -> int | None:
        """Return a block's size in bytes, or None if it is missing."""
        return self.sizes([cid]).get(cid)

    def delete(self, cid: Cid) -> bool:
        """Delete a block and return True if it existed."""
        return self._remove(cid) is not None

    # ── several blocks ────────────────────────────────────────────────────────────────────────────────────────────

    def put_many(self, blocks: Collection[tuple[Cid, bytes]]) -> None:
        """Store blocks like ``put``, with one write and one sync for all the small ones.

        Raises:
            ContentMismatch, MalformedInput: See ``put``. Nothing was stored.
            StoreFull: There is not enough space. Some blocks may have been stored, and retrying is safe.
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
        database = self._make_small_blocks()
        with self._small_write_lock:  # a block that two threads store must be counted once
            if existing := database.sizes(small):
                database.stamp(existing, at=self.clock())
            new = [(cid, data) for cid, data in small.items() if cid not in existing]
            if new:
                with self._reserve_space(sum(len(data) for _, data in new)):
                    database.put(new, at=self.clock())

    def get_many(self, cids: Collection[Cid]) -> dict[Cid, bytes]:
        """Read and verify blocks like ``get``, omitting the missing ones."""
        paths = {cid: self._path(cid) for cid in cids}
        small = self._small_blocks()
        blocks = small.get(paths) if small is not None else {}
        for cid in paths.keys() - blocks.keys():
            with suppress(FileNotFoundError):
                blocks[cid] = paths[cid].read_bytes()
        return {cid: data for cid, raw in blocks.items() if (data := self._verify_or_discard(cid, raw)) is not None}

    def sizes(self, cids: Collection[Cid], *, stamp: bool = False) -> dict[Cid, int]:
        """Return the sizes of the blocks that exist. With ``stamp``, also refresh their timestamps."""
        names = {cid: self._name(cid) for cid in cids}
        small = self._small_blocks()
        sizes = small.sizes(names) if small is not None else {}
        if small is not None and sizes and stamp:
            small.stamp(sizes, at=self.clock())
        for cid in names.keys() - sizes.keys():
            with suppress(FileNotFoundError):
                sizes[cid] = os.stat(names[cid]).st_size
                if stamp:
                    self._touch(names[cid])
        return sizes

    # ── all blocks ────────────────────────────────────────────────────────────────────────────────────────────────

    def cids(self) -> Iterator[Cid]:
        """Yield all CIDs in arbitrary order. Blocks added or deleted concurrently may be omitted."""
        yield from (entry.name for entry in self._entries())
        if (small := self._small_blocks()) is not None:
            yield from small.cids()

    def total_bytes(self) -> int:
        """Return the total size of all blocks. It is measured once, then tracked incrementally."""
        with self._changed:
            return self._count()

    def capacity(self) -> Capacity:
        """Return the capacity, taking both the size limit and the free disk space into account."""
        disk = shutil.disk_usage(self._directory)
        if self._max_bytes is None:
            return Capacity(size_bytes=disk.total, free_bytes=disk.free)
        left_bytes = max(0, self._max_bytes - self.total_bytes())
        return Capacity(size_bytes=self._max_bytes, free_bytes=min(left_bytes, disk.free))

    def collect(self, keep: Iterable[Cid], *, min_age_s: float = ABANDONED_AFTER_S) -> tuple[int, int]:
        """Delete unreferenced blocks, and return their count and total bytes.

        Args:
            keep: The root CIDs to keep, along with their descendants. It is iterated after the cutoff time is fixed.
            min_age_s: Keep blocks stored within this time before the call, or during it. Their results may not be
                recorded yet.
        """
        put_before = self.clock() - min_age_s
        reachable = self.reach(keep)
        removed = [
            size_bytes
            for entry in self._entries()
            if entry.name not in reachable
            if (size_bytes := self._remove(entry.name, put_before=put_before)) is not None
        ]
        if (small := self._small_blocks()) is not None:
            freed = small.delete([cid for cid in small.cids() if cid not in reachable], put_before=put_before)
            if freed:
                small.shrink()
            self._adjust_total(-sum(freed))
            removed += freed
        return len(removed), sum(removed)

    # ── files ─────────────────────────────────────────────────────────────────────────────────────────────────────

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
            if root not in reached:
                walk = MissingWalk(root)
                with suppress(PeerError):  # malformed content; still count the blocks reached so far
                    self._walk(walk, stamp=False)
                reached |= walk.seen
        return reached

    def _walk(self, walk: MissingWalk, *, stamp: bool) -> None:
        while (next_cid := walk.wanted) is not None:
            size_bytes = self.sizes([next_cid], stamp=stamp).get(next_cid)
            if walk.needs_bytes:
                walk.feed(self.get(next_cid))
            else:
                walk.feed_size(size_bytes)

    # ── the disk ──────────────────────────────────────────────────────────────────────────────────────────────────

    def _path(self, cid: Cid) -> Path:
        return Path(self._name(cid))

    def _name(self, cid: Cid) -> str:
        parse_cid(cid)  # validation prevents path traversal
        return f"{self._directory}/{cid[SHARD]}/{cid}"

    def _small_blocks(self) -> SmallBlocks | None:
        """Return the small-block database if it exists. Another process may create it at any time."""
        if self._small is None and (self._directory / SMALL_FILE).exists():
            return self._make_small_blocks()
        return self._small

    def _make_small_blocks(self) -> SmallBlocks:
        with self._changed:
            if self._small is None:
                self._small = SmallBlocks(self._directory / SMALL_FILE, sync=self._sync)
            return self._small

    @contextmanager
    def _lock_block(self, cid: Cid) -> Iterator[None]:
        """Lock one CID, so that a second thread sees the block only once it is durable."""
        with self._changed:
            self._changed.wait_for(lambda: cid not in self._locked_cids)
            self._locked_cids.add(cid)
        try:
            yield
        finally:
            with self._changed:
                self._locked_cids.discard(cid)
                self._changed.notify_all()

    @contextmanager
    def _reserve_space(self, size_bytes: int) -> Iterator[None]:
        """Count bytes before they are written, so that concurrent writers stay within the limit."""
        with self._changed:
            if self._max_bytes is not None:
                max_used_bytes = self._max_bytes - size_bytes
                if self._count() > max_used_bytes and self.clock() - self._measured_at >= REMEASURE_AFTER_S:
                    self._total_bytes = None
                if self._count() > max_used_bytes:
                    raise StoreFull(str(self._directory), limit_bytes=self._max_bytes)
            self._adjust_total(size_bytes)
        try:
            yield
        except BaseException:
            self._adjust_total(-size_bytes)
            raise

    def _adjust_total(self, size_bytes: int) -> None:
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
        """Delete a block unless it is newer than ``put_before``. Return its size if it was deleted."""
        path = self._path(cid)
        with self._lock_block(cid):
            # Older versions stored small blocks as files, so a block may be in both places.
            small = self._small_blocks()
            freed = small.delete([cid], put_before=put_before) if small is not None else []
            with suppress(FileNotFoundError):
                status = path.stat()
                if status.st_mtime <= put_before:
                    path.unlink()
                    freed.append(status.st_size)
            self._adjust_total(-sum(freed))
            return sum(freed) if freed else None

    def _write_atomically(self, path: Path, data: bytes) -> None:
        temporary = self._incoming / f"{path.name}.{secrets.token_hex(4)}"
        try:
            with temporary.open("xb") as file:
                file.write(data)
                file.flush()
                self._touch(file.fileno())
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

    def _touch(self, file: Path | str | int) -> None:
        """Set a file's timestamp from the same clock that ``collect`` uses."""
        now = self.clock()
        os.utime(file, (now, now))

    def _entries(self) -> Iterator[os.DirEntry[str]]:
        """Yield all block files, one shard at a time."""
        with os.scandir(self._directory) as shards:
            names = [shard.name for shard in shards if shard.name != self._incoming.name and shard.is_dir()]
        for name in names:
            with os.scandir(self._directory / name) as files:
                entries = [file for file in files if _is_block(file.name, name)]
            yield from entries

    def _remove_abandoned(self) -> None:
        for path in list(self._incoming.iterdir()):
            with suppress(FileNotFoundError):  # another process removed it first
                if self.clock() - path.stat().st_mtime >= ABANDONED_AFTER_S:
                    path.unlink()


def check_block(cid: Cid, data: bytes) -> None:
    """Validate a block before storing it.

    Raises:
        ContentMismatch: The data does not match the CID.
        MalformedInput: The block is too large.
    """
    if len(data) > MAX_BLOCK_BYTES:
        raise MalformedInput(f"the block has {len(data)} bytes, but at most {MAX_BLOCK_BYTES} are allowed")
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
