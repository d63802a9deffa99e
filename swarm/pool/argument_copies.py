"""Copies of arguments that were sent in parts. A worker of 0.3.0 needs them whole, and the root returns no inputs."""

from __future__ import annotations

import os
import tempfile
import threading
import weakref
from collections.abc import Mapping
from typing import Final

import attrs

from swarm.content.call_values import InputFile
from swarm.content.serialization.codec import join_pieces

__all__: list[str] = []

#: A new file is started at this size, so that the space of finished calls is freed.
SEGMENT_BYTES: Final = 256_000_000


class _Segment:
    """An unnamed file, which is deleted with its last extent."""

    def __init__(self) -> None:
        self.file: Final = tempfile.TemporaryFile(buffering=0)  # noqa: SIM115
        weakref.finalize(self, self.file.close).atexit = False


@attrs.frozen
class _Extent:
    segment: _Segment
    start: int
    size_bytes: int

    def read(self) -> bytes:
        return os.pread(self.segment.file.fileno(), self.size_bytes, self.start)


class ArgumentCopies:
    """The arguments of unfinished calls, by their numbers. Each part is stored once. It is thread-safe."""

    def __init__(self) -> None:
        self._lock: Final = threading.Lock()
        self._segment: weakref.ref[_Segment] | None = None
        self._parts: Final[weakref.WeakValueDictionary[InputFile, _Extent]] = weakref.WeakValueDictionary()
        self._calls: Final[dict[int, tuple[_Extent, dict[InputFile, _Extent]]]] = {}

    def __contains__(self, number: int) -> bool:
        return number in self._calls

    def save(self, number: int, rest: bytes, parts: Mapping[InputFile, memoryview]) -> None:
        """Store a call's arguments, or raise ``OSError``."""
        with self._lock:
            extents = {file: self._parts.get(file) or self._write(content) for file, content in parts.items()}
            self._parts.update(extents)
            self._calls[number] = self._write(rest), extents

    def take(self, number: int) -> tuple[bytes, set[InputFile]]:
        """Remove a call, and return its whole arguments and the inputs that they replace."""
        rest, parts = self._calls.pop(number)
        return join_pieces(rest.read(), lambda file: parts[file].read()), set(parts)

    def discard(self, number: int) -> None:
        self._calls.pop(number, None)

    def clear(self) -> None:
        self._calls.clear()

    def _write(self, data: bytes | memoryview) -> _Extent:
        segment = None if self._segment is None else self._segment()
        if segment is None or segment.file.tell() >= SEGMENT_BYTES:
            segment = _Segment()
            self._segment = weakref.ref(segment)
        start = segment.file.tell()
        if segment.file.write(data) != len(data):
            raise OSError("the temporary directory is full")
        return _Extent(segment, start, len(data))
