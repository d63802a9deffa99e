"""The blocks of inputs that only one program needs. They are not in the store, so nobody can read one by its CID.

The program has just hashed them on this machine, and workers verify what they download. So they are neither hashed
again nor encrypted. It can also send them again, so a private root's directory is only a cache.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import threading
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import IO, Final

from swarm.errors import ConfigurationError, MalformedInput
from swarm.ipfs.blocks import BlockStore
from swarm.ipfs.frames import CompressedBlock, decompress, wrap
from swarm.model import Cid
from swarm.system.process.retention import KEPT_S


class TransientBlocks:
    """Blocks in one unbuffered file, which last until it is closed. Several threads may use its methods."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file: Final = file
        self._lock: Final = threading.Lock()
        #: The size and the offset of each block.
        self._ranges: Final[dict[Cid, tuple[int, int]]] = {}
        self._size_bytes = 0

    def __contains__(self, cid: Cid) -> bool:
        return cid in self._ranges

    def add(self, blocks: Collection[tuple[Cid, bytes]]) -> None:
        """Write blocks, or raise ``OSError``."""
        with self._lock:
            if self._file.closed:
                raise OSError("the job has ended")
            for cid, data in blocks:
                if cid in self._ranges:
                    continue
                if os.pwrite(self._file.fileno(), data, self._size_bytes) < len(data):
                    raise OSError("the disk is full")
                self._ranges[cid] = len(data), self._size_bytes
                self._size_bytes += len(data)

    def read(self, cid: Cid) -> bytes | None:
        with self._lock:
            return os.pread(self._file.fileno(), *self._ranges[cid]) if cid in self._ranges else None

    def close(self) -> None:
        with self._lock:
            self._ranges.clear()
            self._file.close()


class PrivateBlocks:
    """A private root's transient blocks, and its kept ones. Its methods block, and several threads may use them."""

    def __init__(self, file: IO[bytes], store: BlockStore) -> None:
        self.transient: Final = TransientBlocks(file)
        self._store: Final = store
        #: The kept blocks that this process has written, until their first read. Later reads verify them.
        self._unread: Final[set[Cid]] = set()

    def add_kept(self, blocks: Collection[tuple[Cid, bytes]]) -> None:
        """Write blocks that later runs can reuse, or raise ``StoreFull``."""
        existing = self._store.sizes([cid for cid, _ in blocks], stamp=True)
        new = [CompressedBlock(cid, len(data), wrap(data)) for cid, data in blocks if cid not in existing]
        self._store.put_compressed(new)
        self._unread.update(block.cid for block in new)

    def list_missing(self, cids: Collection[Cid]) -> list[Cid]:
        """Return the blocks that must be uploaded. The others count as used."""
        kept = self._store.sizes(cids, stamp=True)
        return [cid for cid in cids if cid not in kept and cid not in self.transient]

    def read(self, cid: Cid) -> bytes | None:
        """Return a block, or None if it is missing. One that proves to be damaged is deleted."""
        if cid in self.transient:
            return self.transient.read(cid)
        if cid in self._unread and (block := self._store.get_unverified(cid)) is not None:
            self._unread.discard(cid)
            with contextlib.suppress(MalformedInput):
                return decompress(block.frame)
        return self._store.get(cid)


@contextlib.contextmanager
def open_private_blocks(directory: Path) -> Iterator[PrivateBlocks]:
    """Use a directory that this process has locked. The file has a name, so that limits on the directory count it."""
    with contextlib.closing(_open_store(directory)) as store:
        path = directory / "transient.partial"  # a working copy does not save files with this suffix
        try:
            with path.open("w+b", buffering=0) as file:
                yield PrivateBlocks(file, store)
        finally:
            path.unlink(missing_ok=True)
        if store.sweep((), used_before=store.clock() - KEPT_S)[0]:
            store.compact()


def _open_store(directory: Path) -> BlockStore:
    directory.mkdir(mode=0o700, exist_ok=True)
    try:
        return BlockStore(directory, max_bytes=None)
    except ConfigurationError:  # it is damaged, and programs can upload its blocks again
        shutil.rmtree(directory)
        directory.mkdir(mode=0o700)
        return BlockStore(directory, max_bytes=None)
