"""The pack format, and packs in a local directory.

A pack is a sequence of records, each a short header and one compressed block. The headers make it possible to rebuild a
lost index. They are skippable frames, so ``zstd -d`` can also read a pack.
"""

from __future__ import annotations

import hashlib
import os
import re
import struct
import threading
from collections.abc import Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import Final, NamedTuple, Protocol

from swarm.errors import MalformedInput, StoreFull
from swarm.ipfs.cid import Codec, format_cid, is_raw
from swarm.ipfs.frames import CompressedBlock, decompress
from swarm.system.files.disk_full import DISK_FULL_ERRNOS
from swarm.system.process.portable import delete_file, lock_file, read_range, sync_directory, sync_file, unlock_file

#: The target size of a pack. It bounds the memory and the free disk space that compaction needs.
PACK_BYTES: Final = 16 * 1024 * 1024

#: The start of a skippable frame of five bytes, which hold the block's codec and compressed length.
_MARKER: Final = struct.pack("<II", 0x184D2A5B, 5)
_HEADER: Final = struct.Struct("<8sBI")
HEADER_BYTES: Final = _HEADER.size


class Span(NamedTuple):
    """A byte range in a pack."""

    pack: int
    start: int
    length: int


class Packs(Protocol):
    """Storage for packs, which are identified by number."""

    can_append: bool
    #: Reading this many unneeded bytes is cheaper than a second read.
    max_gap_bytes: int

    def lock(self) -> AbstractContextManager[object]:
        """Exclude other writers, if they could append to the same pack. The lock is reentrant."""

    def write(self, pack: int, start: int, data: bytes) -> None:
        """Create a pack, or replace its content from ``start`` onwards. An empty write syncs the pack."""

    def read(self, spans: Sequence[Span]) -> Iterable[bytes | None]:
        """Return the content of each span, or None if its pack does not exist."""

    def delete(self, pack: int) -> None:
        """Delete a pack if it exists."""

    def scan(self) -> Iterable[tuple[int, int]]:
        """Return the number and size of every pack, in ascending order."""


def format_pack_name(pack: int) -> str:
    return f"{pack:016x}.pack"


def parse_pack_name(name: str) -> int | None:
    return int(name[:16], 16) if re.fullmatch(r"[0-7][0-9a-f]{15}\.pack", name) else None


def encode_records(blocks: Iterable[CompressedBlock]) -> bytes:
    parts: list[bytes] = []
    for block in blocks:
        parts += _HEADER.pack(_MARKER, Codec.RAW if is_raw(block.cid) else Codec.DAG_PB, len(block.frame)), block.frame
    return b"".join(parts)


def decode_records(pack: bytes) -> Iterator[CompressedBlock]:
    """Yield the intact blocks of a pack, computing their CIDs."""
    position = 0
    while 0 <= (position := pack.find(_MARKER, position)) <= len(pack) - HEADER_BYTES:
        _, codec, length = _HEADER.unpack_from(pack, position)
        position += HEADER_BYTES
        frame = pack[position : position + length]
        try:
            data = decompress(frame)
            cid = format_cid(Codec(codec), hashlib.sha256(data).digest())
        except (MalformedInput, ValueError):
            continue
        yield CompressedBlock(cid, len(data), frame)
        position += length


class PackDirectory:
    """``Packs`` in the ``packs`` subdirectory of a store. With ``sync``, writes survive power loss."""

    can_append = True
    max_gap_bytes = 16 * 1024

    def __init__(self, store: Path, *, sync: bool) -> None:
        self.path = store / "packs"
        self._lock_path = store / "lock"
        self._sync = sync
        self._thread_lock = threading.RLock()
        self._is_locked = False

    @contextmanager
    def lock(self) -> Iterator[None]:
        with self._thread_lock:
            if self._is_locked:
                yield
                return
            with self._lock_path.open("ab", buffering=0) as file:
                lock_file(file, waits=True)
                self._is_locked = True
                try:
                    yield
                finally:
                    self._is_locked = False
                    unlock_file(file)

    def write(self, pack: int, start: int, data: bytes) -> None:
        try:
            with open(self._file(pack), "ab", buffering=0) as file:
                if file.tell() != start:  # a crash left a batch that was never indexed
                    file.truncate(start)
                try:
                    remaining = memoryview(data)
                    while remaining:
                        remaining = remaining[file.write(remaining) :]
                    if self._sync:
                        sync_file(file.fileno())
                except OSError:
                    file.truncate(start)
                    raise
            if self._sync and (start == 0 or not data):
                sync_directory(self.path)
        except OSError as exc:
            if exc.errno in DISK_FULL_ERRNOS:
                raise StoreFull(str(self.path.parent)) from exc
            raise

    def read(self, spans: Sequence[Span]) -> Iterator[bytes | None]:
        return map(self._read_span, spans)

    def _read_span(self, span: Span) -> bytes | None:
        try:
            return read_range(self._file(span.pack), span.start, span.length)
        except FileNotFoundError:
            return None

    def delete(self, pack: int) -> None:
        delete_file(self._file(pack))

    def scan(self) -> list[tuple[int, int]]:
        with self.lock(), os.scandir(self.path) as files:
            return sorted((pack, file.stat().st_size) for file in files if (pack := parse_pack_name(file.name)))

    def _file(self, pack: int) -> str:
        return f"{self.path}/{format_pack_name(pack)}"
