"""A decoder for chunked transfer coding (RFC 9112 §7.1) that is as lenient as browsers are.

It accepts whitespace before a chunk extension, bare line feeds and malformed trailers.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final

from swarm.apps.crawler.web.head import ProtocolError
from swarm.content.capture import TaskFailed
from swarm.model import Reason

_MAX_LINE_BYTES: Final = 64 * 1024
_CHUNK_HEADER: Final = re.compile(rb"([0-9A-Fa-f]{1,20})[ \t]*(?:;.*)?")


class ChunkedDecoder:
    """An incremental decoder that passes the data of each chunk to ``write``."""

    def __init__(self, write: Callable[[bytes], None]) -> None:
        self._write = write
        self._buffer = bytearray()
        self._remaining_bytes = 0
        self._in_chunk = False

    def feed(self, data: bytes) -> bool:
        """Decode more bytes and return whether the last chunk has arrived. Trailers are ignored.

        Raises:
            ProtocolError: The framing is invalid.
            TaskFailed: With reason ``too_large``.
        """
        self._buffer += data
        while self._buffer:
            if self._remaining_bytes:
                part = self._take(self._remaining_bytes)
                self._remaining_bytes -= len(part)
                self._write(part)
            elif (line := self._take_line()) is None:
                break
            elif self._in_chunk:
                if line:
                    raise ProtocolError("a chunk is longer than its declared size")
                self._in_chunk = False
            elif header := _CHUNK_HEADER.fullmatch(line):
                self._remaining_bytes, self._in_chunk = int(header[1], 16), True
                if not self._remaining_bytes:
                    return True
            else:
                raise ProtocolError(f"invalid chunk header: {line[:40]!r}")
        return False

    @property
    def ended_exactly(self) -> bool:
        """True if the last chunk was followed by the final blank line and nothing else."""
        return self._buffer == b"\r\n"

    def _take_line(self) -> bytes | None:
        end = self._buffer.find(b"\n")
        if end < 0 and len(self._buffer) > _MAX_LINE_BYTES:
            raise TaskFailed(Reason.TOO_LARGE, "a chunk header is too long")
        return None if end < 0 else self._take(end + 1).strip()

    def _take(self, size_bytes: int) -> bytes:
        part = bytes(self._buffer[:size_bytes])
        del self._buffer[:size_bytes]
        return part
