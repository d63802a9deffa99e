"""Reading and writing CAR files with one root, in constant memory."""

from __future__ import annotations

import contextlib
import os
import sqlite3
import threading
from collections.abc import Iterator
from typing import IO, Final

from swarm.content.car import encode_header, encode_prefix, parse_header
from swarm.content.cid import CID_BYTES, MAX_BLOCK_BYTES, cid_from_bytes, raw_cid, verify_block
from swarm.content.protobuf import MAX_VARINT_BYTES, read_varint
from swarm.errors import ContentMismatch, InvalidArchive, MalformedInput, SwarmError
from swarm.model import Cid

__all__: list[str] = []

#: Holds the header's place until the root is known.
_PLACEHOLDER: Final = bytes(len(encode_header(raw_cid(b""))))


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
    """The blocks of a file, in any order. Opening it verifies them all, and indexes them on disk. It is thread-safe.

    Raises:
        InvalidArchive: The file is not a CAR, or a block is damaged, truncated or too large.
        OSError: The file cannot be read.
    """

    def __init__(self, path: str) -> None:
        self._name = path
        self._lock = threading.Lock()
        with contextlib.ExitStack() as stack:
            self._file = stack.enter_context(open(path, "rb"))
            try:
                self.root = parse_header(self._file.read(len(_PLACEHOLDER)))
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

    def _scan(self) -> Iterator[tuple[Cid, int, int]]:
        """Yield the CID, offset and size of each block."""
        offset, previous = self._file.tell(), "the header"
        while prefix := self._file.read(MAX_VARINT_BYTES + CID_BYTES):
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
        block = self._file.read(size_bytes)
        if len(block) < size_bytes:
            raise InvalidArchive(f"{self._name} is incomplete: it ends within block {cid}")
        try:
            verify_block(cid, block)
        except ContentMismatch as exc:
            raise InvalidArchive(f"{self._name} is damaged: block {cid} does not match its CID") from exc
