"""Reading of one HTTP/1.1 response from a connection, within size limits."""

from __future__ import annotations

import contextlib
import math
from collections.abc import Awaitable, Callable
from typing import Final

import anyio
import attrs

from swarm.apps.crawler.web.chunked import ChunkedDecoder
from swarm.apps.crawler.web.connection import Connection
from swarm.apps.crawler.web.gate import OPEN, SMALL_BODY_BYTES
from swarm.apps.crawler.web.head import END_OF_HEAD, Head, ProtocolError, parse_head
from swarm.apps.crawler.web.inflate import Inflater
from swarm.content.capture import BodyWriter, TaskFailed
from swarm.content.manifest import ContentRef
from swarm.model import Reason

#: The size limit for a response head. nginx and Apache send at most 8 KiB, and Node.js 16 KiB.
MAX_HEADER_BYTES: Final = 64 * 1024
WITHOUT_BODY: Final = frozenset({204, 304})
_SWITCHING_PROTOCOLS: Final = 101
#: A body is handed to a ``BodyWriter`` in pieces of this size. A smaller body stays in memory.
STREAMED_PIECE_BYTES: Final = 1024 * 1024


@attrs.define(kw_only=True)
class Caps:
    """The size limits and byte count for one redirect chain.

    Args:
        max_bytes: The limit on bytes received, including headers and framing.
        max_decompressed_bytes: The limit on the decompressed body.
        truncate: Truncate an oversized body instead of failing.
        reserve: Waits for memory, like ``Gate.reserve``.
        meter: Counts received bytes and limits their rate, like ``Gate.receive``.
        open_writer: Returns the destination of a large body. By default, bodies stay in memory.
        setting: The worker's option that sets the limits.
    """

    max_bytes: int
    max_decompressed_bytes: int
    truncate: bool = False
    reserve: Callable[[int], Awaitable[None]] = OPEN.reserve
    meter: Callable[[int], Awaitable[None]] | None = None
    open_writer: Callable[[], BodyWriter] | None = None
    setting: str | None = None
    read_bytes: int = attrs.field(init=False, default=0)

    def count(self, size_bytes: int) -> None:
        """Count received bytes.

        Raises:
            TaskFailed: With reason ``too_large``.
        """
        self.read_bytes += size_bytes
        if self.read_bytes > self.max_bytes:
            raise self.build_error(f"the download exceeds {self.max_bytes} bytes")

    def build_error(self, problem: str) -> TaskFailed:
        """Return a ``too_large`` failure that names the setting to change."""
        if self.setting is not None:
            variable = "SWARM_" + self.setting.upper().replace("-", "_")
            problem += f"; for a crawl, raise the limit with {variable}, or with swarm-worker --{self.setting}"
        return TaskFailed(Reason.TOO_LARGE, problem)


class BodyStalled(Exception):
    """The server stopped sending before the declared end of the body, but left the connection open."""


class _LengthDecoder:
    """The counterpart of ``ChunkedDecoder`` for other bodies. An unknown length is infinite."""

    def __init__(self, write: Callable[[bytes], None], length: float) -> None:
        self._write = write
        self._remaining_bytes = length

    def feed(self, data: bytes) -> bool:
        self._write(data if len(data) <= self._remaining_bytes else data[: int(self._remaining_bytes)])
        self._remaining_bytes -= len(data)
        return self._remaining_bytes <= 0

    @property
    def ended_exactly(self) -> bool:
        return self._remaining_bytes == 0


class ResponseReader:
    """A reader for one response.

    Attributes:
        ended_exactly: True if the whole response, and nothing more, has been read. Otherwise the connection must not be
            reused.
        is_misframed: True if the body turned out to be longer or shorter than declared.
        stored_body: The body, if it went to a ``BodyWriter``.
    """

    def __init__(self, connection: Connection, caps: Caps) -> None:
        self._connection = connection
        self._caps = caps
        self._buffer = b""
        self.ended_exactly = False
        self.is_misframed = False
        self.stored_body: ContentRef | None = None
        self._writer: BodyWriter | None = None
        self._body_start = b""

    async def read_head(self) -> Head:
        """Read the status line and headers, skipping informational responses.

        Raises:
            anyio.EndOfStream: The server closed the connection.
            ProtocolError: The data is not an HTTP response.
            TaskFailed: With reason ``too_large``.
        """
        while True:
            self._buffer = self._buffer.lstrip(b"\r\n")
            end = END_OF_HEAD.search(self._buffer)
            if end is None:
                if len(self._buffer) > MAX_HEADER_BYTES:
                    raise TaskFailed(Reason.TOO_LARGE, f"the response headers exceed {MAX_HEADER_BYTES} bytes")
                self._buffer += (data := await self._connection.receive())
                await self._count(data)
                continue
            head, self._buffer = parse_head(self._buffer[: end.end()]), self._buffer[end.end() :]
            if head.status >= 200:
                return head
            if head.status == _SWITCHING_PROTOCOLS:
                raise ProtocolError("the server switched to another protocol")

    def skip_body(self, head: Head) -> None:
        """Discard the part of the body that arrived with the head, without waiting for more."""
        decoder = _create_decoder(head, lambda _: None)
        with contextlib.suppress(ProtocolError, TaskFailed):
            self.ended_exactly = decoder.feed(self._buffer) and decoder.ended_exactly

    async def peek(self, head: Head, size_bytes: int, *, timeout_s: float) -> bytes:
        """Return the start of the decompressed body without consuming it. It is shorter if no more can be read."""
        start = b""
        with anyio.move_on_after(timeout_s), contextlib.suppress(anyio.EndOfStream, ProtocolError):
            while True:
                inflater = Inflater(head.headers.get("content-encoding", ""), max_bytes=size_bytes)
                is_complete = True
                with contextlib.suppress(TaskFailed):  # there is enough, or it is corrupt
                    is_complete = _create_decoder(head, inflater.feed).feed(self._buffer)
                start = inflater.so_far()
                if is_complete or len(start) >= size_bytes or len(self._buffer) > SMALL_BODY_BYTES:
                    break
                self._buffer += (data := await self._connection.receive())
                await self._count(data)
        return start

    async def read_body(self, head: Head, *, stall_timeout_s: float) -> bytes:
        """Read and decompress the body. If it goes to a ``BodyWriter``, return only its start.

        Raises:
            anyio.EndOfStream: The server closed the connection too early.
            BodyStalled: No data arrived for ``stall_timeout_s``.
            ProtocolError: The chunk framing is invalid.
            TaskFailed: With reason ``too_large``, ``bad_encoding`` or ``connect``.
        """
        caps = self._caps
        inflater = Inflater(head.headers.get("content-encoding", ""), max_bytes=caps.max_decompressed_bytes)
        if not caps.truncate and (head.content_length or 0) > caps.max_bytes:
            raise caps.build_error(f"Content-Length is over {caps.max_bytes} bytes")
        body = await self._inflate_body(head, inflater, stall_timeout_s)
        if self._writer is None:
            return body
        await self._writer.write(body)
        self.stored_body = await self._writer.finish()
        return self._body_start

    async def _inflate_body(self, head: Head, inflater: Inflater, stall_timeout_s: float) -> bytes:
        try:
            await self._feed_body(head, inflater, stall_timeout_s)
            return inflater.finish()
        except (ProtocolError, anyio.EndOfStream, OSError):
            if not inflater.is_whole():
                raise
            self.is_misframed = True
        except TaskFailed as exc:
            if not self._caps.truncate or exc.reason != Reason.TOO_LARGE:
                raise
        return inflater.so_far()

    async def _feed_body(self, head: Head, inflater: Inflater, stall_timeout_s: float) -> None:
        decoder, data = _create_decoder(head, inflater.feed), self._buffer
        try:
            while True:
                is_complete = decoder.feed(data)
                if inflater.size_bytes > SMALL_BODY_BYTES:
                    await self._caps.reserve(inflater.size_bytes)
                    await self._stream(inflater)
                if is_complete:
                    break
                with anyio.move_on_after(stall_timeout_s) as stall:
                    data = await self._connection.receive()
                if stall.cancelled_caught:
                    raise BodyStalled
                await self._count(data)
        except anyio.EndOfStream:
            if head.is_chunked or head.content_length is not None:
                raise
        self.ended_exactly = decoder.ended_exactly
        self.is_misframed = head.is_persistent and not head.is_chunked and not decoder.ended_exactly

    async def _stream(self, inflater: Inflater) -> None:
        if self._caps.open_writer is None or inflater.size_bytes < STREAMED_PIECE_BYTES:
            return
        piece = inflater.take()
        if self._writer is None:
            self._writer, self._body_start = self._caps.open_writer(), piece[:SMALL_BODY_BYTES]
        await self._writer.write(piece)

    async def _count(self, data: bytes) -> None:
        if self._caps.meter is not None:
            extra_bytes, self._connection.uncounted_bytes = self._connection.uncounted_bytes, 0
            await self._caps.meter(len(data) + extra_bytes)
        self._caps.count(len(data))


def _create_decoder(head: Head, write: Callable[[bytes], None]) -> ChunkedDecoder | _LengthDecoder:
    if head.is_chunked:
        return ChunkedDecoder(write)
    if head.content_length is not None:
        return _LengthDecoder(write, head.content_length)
    return _LengthDecoder(write, 0 if head.status in WITHOUT_BODY else math.inf)
