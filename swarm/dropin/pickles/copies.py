"""The temporary files with those pickles of unfinished calls that would take too much memory."""

from __future__ import annotations

import contextlib
import functools
import mmap
import tempfile
import weakref
from typing import IO, Final

from swarm.dropin.pickles.parts import Part

__all__: list[str] = []

#: A file is freed when none of its parts exists any more, so a new one begins at this size.
_MAX_FILE_BYTES: Final = 64_000_000


class Copies:
    """The writer of one thread's copies."""

    def __init__(self) -> None:
        self._file: _TemporaryFile | None = None

    def add(self, part: Part) -> bool:
        """Give a part a copy, and return False if the disk is full."""
        if part.copy is not None or part.data is None:
            return part.copy is not None
        try:
            if self._file is None or self._file.stream.tell() > _MAX_FILE_BYTES:
                self._file = _TemporaryFile()
            offset = self._file.stream.tell()
            self._file.stream.write(part.data)
            self._file.stream.flush()
        except OSError:
            self._file = None
            return False
        part.copy = functools.partial(self._file.read, offset, part.size_bytes)
        return True


class _TemporaryFile:
    """A file without a name, which is closed when nothing refers to it."""

    def __init__(self) -> None:
        self.stream: Final = tempfile.TemporaryFile()  # noqa: SIM115
        weakref.finalize(self, discard, self.stream)

    def read(self, offset: int, size_bytes: int) -> bytes:
        with mmap.mmap(self.stream.fileno(), 0, access=mmap.ACCESS_READ) as mapped:  # another thread may be writing
            return mapped[offset : offset + size_bytes]


def discard(stream: IO[bytes]) -> None:
    """Close a temporary file. That fails if the disk is full."""
    with contextlib.suppress(OSError):
        stream.close()
