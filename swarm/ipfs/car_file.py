"""Reading and writing CAR files with one root, in constant memory."""

from __future__ import annotations

import contextlib
import os
import sqlite3
import struct
import threading
from collections.abc import Iterator
from typing import IO, Final

from swarm.errors import ContentMismatch, InvalidArchive, MalformedInput, SwarmError
from swarm.ipfs.car import encode_header, encode_prefix, is_car, parse_header
from swarm.ipfs.cid import CID_BYTES, MAX_BLOCK_BYTES, cid_from_bytes, raw_cid, verify_block
from swarm.ipfs.protobuf import MAX_VARINT_BYTES, read_varint
from swarm.model import Cid

#: Holds the header's place until the root is known.
_PLACEHOLDER: Final = bytes(len(encode_header(raw_cid(b""))))
#: A CARv2 wraps a CARv1. It starts with this length-prefixed DAG-CBOR encoding of ``{"version": 2}``.
_V2_PRAGMA: Final = b"\x0a\xa1\x67version\x02"
#: Follows the pragma: flags, the offset and size of the CARv1, and the offset of an index. Only the CARv1 is used.
_V2_HEADER: Final = struct.Struct("<16xQQ8x")


def is_car_file(head: bytes) -> bool:
    """Return whether a file starts like a CAR of either version."""
    return is_car(head) or head.startswith(_V2_PRAGMA)


def _open_index() -> sqlite3.Connection:
    """Open a temporary database, which moves to disk when it outgrows its cache."""
    return sqlite3.connect("", check_same_thread=False)


@contextlib.contextmanager
def _explain_index_errors(name: str) -> Iterator[None]:
    try:
        yield
    except sqlite3.OperationalError as exc:
        raise SwarmError(f"cannot index {name}: {exc}", hint="set TMPDIR to use another directory") from exc


class CarWriter:
    """A writer for a seekable file. The root comes last, so ``finish`` goes back to write the header.

    Each block is written once, however often it is put.
    """

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        file.write(_PLACEHOLDER)
        self._index = _open_index()
        self._index.execute("CREATE TABLE blocks (cid TEXT PRIMARY KEY) WITHOUT ROWID")

    def close(self) -> None:
        """Delete the index of written blocks. The file stays open."""
        self._index.close()

    def put(self, cid: Cid, block: bytes) -> None:
        with _explain_index_errors("the archive"):
            is_new = self._index.execute("INSERT OR IGNORE INTO blocks VALUES (?)", (cid,)).rowcount
        if is_new:
            self._file.write(encode_prefix(cid, block))
            self._file.write(block)

    def finish(self, root: Cid) -> None:
        self._file.seek(0)
        self._file.write(encode_header(root))
        self._file.flush()


class CarFile:
    """The blocks of a CARv1 or CARv2 file, in any order.

    Opening it verifies them all, and indexes them on disk. It is thread-safe.

    Raises:
        InvalidArchive: The file is not a CAR, or a block is damaged, truncated or too large.
        OSError: The file cannot be read.
    """

    def __init__(self, path: str) -> None:
        self._name = path
        self._lock = threading.Lock()
        with contextlib.ExitStack() as stack:
            self._file = stack.enter_context(open(path, "rb"))
            self._end = self._seek_data()
            try:
                self.root = parse_header(self._read(len(_PLACEHOLDER)))
            except MalformedInput as exc:
                raise InvalidArchive(f"{path} is not a job archive: {exc}") from exc
            self._index = stack.enter_context(contextlib.closing(_open_index()))
            with _explain_index_errors(path):
                self._index.execute("CREATE TABLE blocks (cid TEXT PRIMARY KEY, start INT, size INT) WITHOUT ROWID")
                self._index.executemany("INSERT OR IGNORE INTO blocks VALUES (?, ?, ?)", self._scan())
            self._resources = stack.pop_all()

    def close(self) -> None:
        with self._lock:
            self._resources.close()

    def get(self, cid: Cid) -> bytes | None:
        """Return a block, or None if the file does not have it."""
        with self._lock:
            row = self._index.execute("SELECT size, start FROM blocks WHERE cid = ?", (cid,)).fetchone()
            return None if row is None else os.pread(self._file.fileno(), *row)

    def _seek_data(self) -> int:
        """Go to the start of the CARv1 data, and return the offset of its end."""
        file_bytes = self._file.seek(0, os.SEEK_END)
        self._file.seek(0)
        if self._file.read(len(_V2_PRAGMA)) != _V2_PRAGMA:
            self._file.seek(0)
            return file_bytes
        header = self._file.read(_V2_HEADER.size)
        if len(header) < _V2_HEADER.size:
            raise InvalidArchive(f"{self._name} is incomplete: it ends within its header")
        start, size_bytes = _V2_HEADER.unpack(header)
        if start + size_bytes > file_bytes:
            raise InvalidArchive(f"{self._name} is incomplete: its header declares more data than it has")
        self._file.seek(start)
        return int(start + size_bytes)

    def _read(self, size_bytes: int) -> bytes:
        """Read no further than the end of the CARv1 data."""
        return self._file.read(min(size_bytes, self._end - self._file.tell()))

    def _scan(self) -> Iterator[tuple[Cid, int, int]]:
        """Yield the CID, offset and size of each block."""
        offset, previous = self._file.tell(), "the header"
        while prefix := self._read(MAX_VARINT_BYTES + CID_BYTES):
            try:
                section_bytes, length = read_varint(prefix, 0)
                cid = cid_from_bytes(prefix[length : length + min(section_bytes, CID_BYTES)])
            except MalformedInput as exc:
                state = "incomplete" if len(prefix) < MAX_VARINT_BYTES + CID_BYTES else "damaged"
                raise InvalidArchive(f"{self._name} is {state}: no valid block follows {previous}") from exc
            start, size_bytes = self._file.seek(offset + length + CID_BYTES), section_bytes - CID_BYTES
            self._check_block(cid, size_bytes)
            yield cid, start, size_bytes
            offset, previous = start + size_bytes, f"block {cid}"

    def _check_block(self, cid: Cid, size_bytes: int) -> None:
        if size_bytes > MAX_BLOCK_BYTES:
            raise InvalidArchive(
                f"{self._name} is oversized: block {cid} has {size_bytes} bytes; the limit is {MAX_BLOCK_BYTES}"
            )
        block = self._read(size_bytes)
        if len(block) < size_bytes:
            raise InvalidArchive(f"{self._name} is incomplete: it ends within block {cid}")
        try:
            verify_block(cid, block)
        except ContentMismatch as exc:
            raise InvalidArchive(f"{self._name} is damaged: block {cid} does not match its CID") from exc
