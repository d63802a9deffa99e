"""A decoder for chunked transfer coding (RFC 9112 §7.1) that is as lenient as browsers are.

h11 rejects whitespace before a chunk extension, bare line feeds and malformed trailers. Accepting them is safe as long
as a connection carries only one response.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final

import h11

__all__: list[str] = []

_MAX_LINE_BYTES: Final = 64 * 1024
_CHUNK_HEADER: Final = re.compile(rb"([0-9A-Fa-f]{1,20})[ \t]*(?:;.*)?")
#: The status hint with which h11 marks a line that exceeds its buffer.
HEADERS_TOO_LARGE: Final = 431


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
            h11.RemoteProtocolError: The framing is invalid.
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
                    raise h11.RemoteProtocolError("a chunk is longer than its declared size")
                self._in_chunk = False
            elif header := _CHUNK_HEADER.fullmatch(line):
                self._remaining_bytes, self._in_chunk = int(header[1], 16), True
                if not self._remaining_bytes:
                    return True
            else:
                raise h11.RemoteProtocolError(f"invalid chunk header: {line[:40]!r}")
        return False

    def _take_line(self) -> bytes | None:
        end = self._buffer.find(b"\n")
        if end < 0 and len(self._buffer) > _MAX_LINE_BYTES:
            raise h11.RemoteProtocolError("a chunk header is too long", error_status_hint=HEADERS_TOO_LARGE)
        return None if end < 0 else self._take(end + 1).strip()

    def _take(self, size_bytes: int) -> bytes:
        part = bytes(self._buffer[:size_bytes])
        del self._buffer[:size_bytes]
        return part
