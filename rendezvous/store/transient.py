"""Blocks that last only as long as this process."""

from __future__ import annotations

import contextlib
import os
import threading
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import IO, Final

from swarm.model import Cid

__all__: list[str] = []


class TransientBlocks:
    """Blocks in one file, with an index in memory. Its methods block, and several threads may use them."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file: Final = file
        self._lock: Final = threading.Lock()
        #: The size and the offset of each block.
        self._ranges: Final[dict[Cid, tuple[int, int]]] = {}
        self._size_bytes = 0

    def __contains__(self, name: Cid) -> bool:
        return name in self._ranges

    def add(self, blocks: Mapping[Cid, bytes]) -> None:
        """Write the blocks that are new, or raise ``OSError``."""
        with self._lock:
            for name, data in blocks.items():
                if name in self._ranges:
                    continue
                if os.pwrite(self._file.fileno(), data, self._size_bytes) < len(data):
                    raise OSError("the disk is full")
                self._ranges[name] = len(data), self._size_bytes
                self._size_bytes += len(data)

    def read(self, name: Cid) -> bytes:
        return os.pread(self._file.fileno(), *self._ranges[name])


@contextlib.contextmanager
def open_transient(directory: Path) -> Iterator[TransientBlocks]:
    """Use a directory that this process has locked. The file has a name, so that limits on the directory count it."""
    path = directory / "transient.partial"  # a working copy does not save files with this suffix
    path.touch(mode=0o600)
    try:
        with path.open("w+b", buffering=0) as file:
            yield TransientBlocks(file)
    finally:
        path.unlink(missing_ok=True)
