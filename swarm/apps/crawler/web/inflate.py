"""Streaming decompression of response bodies, with a size limit against decompression bombs.

Content-Encoding is only a hint, because sites send values such as ``UTF-8``, ``none`` or the wrong format. The first
bytes decide. A body in an unknown encoding is left unchanged, as in the Fetch Standard ("handle content codings"). Data
passes through all layers in small steps, so it cannot expand far before the limit is checked.
"""

from __future__ import annotations

import codecs
import re
import sys
import zlib
from collections.abc import Callable, Iterable, Iterator
from typing import Final, Protocol

import brotli

from swarm.content.capture import TaskFailed
from swarm.model import Reason

if sys.version_info >= (3, 14):
    from compression import zstd
else:
    from backports import zstd

#: Some sites send brotli or zstd regardless, so those are decoded too.
ACCEPT_ENCODING: Final = "gzip, deflate"

_STEP_BYTES: Final = 64 * 1024
#: The same limit as curl's.
_MAX_LAYERS: Final = 5
#: bgzip starts a new stream every 64 KiB. An empty stream takes 20 bytes, and almost none if compressed again.
_MAX_STREAMS: Final = 10_000
#: Enough to distinguish text from brotli and deflate, which have no magic number.
_HEAD_BYTES: Final = 64
_GZIP_TRAILER_BYTES: Final = 8
#: The tail that is searched for ``</html>``. Caches may append comments after the tag.
_TAIL_BYTES: Final = 1024
_CONTROL: Final = re.compile(rb"[\x00-\x08\x0e-\x1a\x1c-\x1f\x7f]")
_DECOMPRESSION_ERRORS: Final = (zlib.error, brotli.error, zstd.ZstdError)


class _Stream(Protocol):
    """One compressed stream."""

    def push(self, data: bytes, limit: int) -> bytes:
        """Add input and return up to about ``limit`` bytes. Empty input continues with buffered data."""

    @property
    def trailing_data(self) -> bytes | None:
        """The data after the end of the stream, or None if the stream has not ended."""

    def lacks_checksum(self) -> bool:
        """Return whether only the trailing checksum is missing. Call this only at the end of the body."""


class _Zlib:
    def __init__(self, wbits: int) -> None:
        self._inflater = zlib.decompressobj(wbits)

    def push(self, data: bytes, limit: int) -> bytes:
        return self._inflater.decompress(self._inflater.unconsumed_tail + data, limit)

    @property
    def trailing_data(self) -> bytes | None:
        return self._inflater.unused_data if self._inflater.eof else None

    def lacks_checksum(self) -> bool:
        try:
            for _ in range(_GZIP_TRAILER_BYTES):
                if self._inflater.decompress(b"\xff"):
                    return False  # the probe was decoded, so data is missing
        except zlib.error as exc:
            return str(exc).endswith(("incorrect data check", "incorrect length check"))
        return self._inflater.eof


class _Zstd:
    def __init__(self) -> None:
        self._inflater = zstd.ZstdDecompressor()

    def push(self, data: bytes, limit: int) -> bytes:
        return self._inflater.decompress(data, limit)

    @property
    def trailing_data(self) -> bytes | None:
        return self._inflater.unused_data if self._inflater.eof else None

    def lacks_checksum(self) -> bool:
        return False


class _Brotli:
    def __init__(self) -> None:
        self._inflater = brotli.Decompressor()

    def push(self, data: bytes, limit: int) -> bytes:
        return bytes(self._inflater.process(data, output_buffer_limit=limit))

    @property
    def trailing_data(self) -> bytes | None:
        return b"" if self._inflater.is_finished() else None

    def lacks_checksum(self) -> bool:
        return False


class _MultiStreamDecoder:
    """A decoder for concatenated streams, as gzip and zstd allow. Trailing garbage is ignored.

    Args:
        open_stream: Creates the decompressor for one stream.
        magic: The prefix of each stream. If empty, only one stream is read.
    """

    def __init__(self, open_stream: Callable[[], _Stream], magic: bytes = b"") -> None:
        self._open = open_stream
        self._magic = magic
        self._stream: _Stream | None = open_stream()
        self._trailing: bytes | None = None
        self._stream_count = 1

    def is_complete(self) -> bool:
        """Return whether the last stream is complete. Call this only at the end of the body."""
        if self._stream is not None and self._stream.lacks_checksum():
            self._stream = None
        return self._stream is None

    def feed(self, data: bytes) -> Iterator[bytes]:
        """Yield decompressed data in small steps."""
        while True:
            if self._stream is None:
                trailing = (self._trailing or b"") + data
                if not self._magic or not trailing.startswith(self._magic):
                    self._trailing = trailing[: len(self._magic)]
                    return
                self._stream_count += 1
                if self._stream_count > _MAX_STREAMS:
                    raise TaskFailed(Reason.BAD_ENCODING, f"more than {_MAX_STREAMS} concatenated streams")
                self._stream, data = self._open(), trailing
            try:
                piece = self._stream.push(data, _STEP_BYTES)
            except _DECOMPRESSION_ERRORS:
                if self._trailing is None:
                    raise
                self._stream, self._magic = None, b""  # garbage that starts with the magic number
                return
            yield piece
            data = b""
            trailing_data = self._stream.trailing_data
            if trailing_data is not None:
                self._stream, self._trailing, data = None, b"", trailing_data
            elif not piece:
                return


class _IdentityDecoder:
    def is_complete(self) -> bool:
        return True

    def feed(self, data: bytes) -> Iterator[bytes]:
        yield data


_LABELS: Final = frozenset({"gzip", "deflate", "br", "zstd"})


def _decoder(label: str, head: bytes) -> _MultiStreamDecoder | _IdentityDecoder:
    """Choose the decoder for one layer.

    Args:
        label: The lowercase Content-Encoding value.
        head: The first bytes of the body, or all of a short body.
    """
    if head.startswith(b"\x1f\x8b"):
        return _MultiStreamDecoder(lambda: _Zlib(zlib.MAX_WBITS | 16), b"\x1f\x8b")
    if head.startswith(b"\x28\xb5\x2f\xfd"):
        return _MultiStreamDecoder(_Zstd, b"\x28\xb5\x2f\xfd")
    if label not in {"deflate", "br"} or _is_text(head):
        return _IdentityDecoder()
    if label == "br":
        return _MultiStreamDecoder(_Brotli)
    # By the standard, "deflate" has a zlib header, but many servers omit it.
    has_header = head[0] & 0x0F == zlib.DEFLATED and int.from_bytes(head[:2], "big") % 31 == 0
    return _MultiStreamDecoder(lambda: _Zlib(zlib.MAX_WBITS if has_header else -zlib.MAX_WBITS))


def _is_text(head: bytes) -> bool:
    if len(head) == 1:
        return False  # an empty body in brotli
    try:
        codecs.getincrementaldecoder("utf-8")().decode(head)  # may end in the middle of a character
    except UnicodeDecodeError:
        return False
    return _CONTROL.search(head) is None


class _Layer:
    """One content coding, whose decoder is chosen when the first bytes arrive."""

    def __init__(self, label: str, *, max_bytes: int) -> None:
        self._label = label
        self._head = b""
        self._decoder: _MultiStreamDecoder | _IdentityDecoder | None = None
        self._remaining_bytes = max_bytes

    @property
    def is_compressed(self) -> bool:
        return isinstance(self._decoder, _MultiStreamDecoder)

    def is_complete(self) -> bool:
        return self._decoder is not None and self._decoder.is_complete()

    def feed(self, pieces: Iterable[bytes], *, is_last: bool) -> Iterator[bytes]:
        for piece in pieces:
            yield from self._decompress(piece, is_last=False)
        if is_last:
            yield from self._decompress(b"", is_last=True)

    def _decompress(self, data: bytes, *, is_last: bool) -> Iterator[bytes]:
        if self._decoder is None:
            data = self._head = self._head + data
            if len(data) < _HEAD_BYTES and not is_last:
                return
            self._decoder = _decoder(self._label, data)
        for piece in self._decoder.feed(data):
            yield piece
            self._remaining_bytes -= len(piece)
            if self._remaining_bytes < 0:  # an intermediate layer can be huge even if the final body is small
                raise TaskFailed(Reason.TOO_LARGE, "the partly decompressed body is too large")


class Inflater:
    """A buffer that decompresses a body up to a size limit.

    Args:
        content_encoding: The Content-Encoding header.
        max_bytes: The limit on the decompressed size.

    Raises:
        TaskFailed: With reason ``bad_encoding``, if the header lists too many encodings.
    """

    def __init__(self, content_encoding: str, *, max_bytes: int) -> None:
        names = [name.strip().lower().removeprefix("x-") for name in content_encoding.split(",")]
        names = [name for name in names if name not in ("", "identity")]
        labels = [name for name in names if name in _LABELS] or names[:1]
        if len(labels) > _MAX_LAYERS:
            raise TaskFailed(Reason.BAD_ENCODING, f"Content-Encoding lists {len(labels)} encodings")
        self._layers = [_Layer(label, max_bytes=max_bytes) for label in reversed(labels)]
        self._max_bytes = max_bytes
        self._body = bytearray()
        self._taken_bytes = 0

    def feed(self, chunk: bytes) -> None:
        """Add the next chunk of the body.

        Raises:
            TaskFailed: With reason ``too_large`` as soon as the limit is exceeded, or ``bad_encoding`` for corrupt
                data.
        """
        self._push(chunk, is_last=False)

    def _push(self, chunk: bytes, *, is_last: bool) -> None:
        pieces: Iterable[bytes] = (chunk,)
        for layer in self._layers:
            pieces = layer.feed(pieces, is_last=is_last)
        try:
            for piece in pieces:
                self._body += piece
                if self._taken_bytes + len(self._body) > self._max_bytes:
                    raise TaskFailed(Reason.TOO_LARGE, f"the body is over {self._max_bytes} bytes when decompressed")
        except _DECOMPRESSION_ERRORS as exc:
            raise TaskFailed(Reason.BAD_ENCODING, str(exc)) from exc

    @property
    def size_bytes(self) -> int:
        """The size of the decompressed data in the buffer."""
        return len(self._body)

    def take(self) -> bytes:
        """Remove and return the buffered data, except for the end, which shows whether the body is complete."""
        data = bytes(self._body[:-_TAIL_BYTES])
        del self._body[: len(data)]
        self._taken_bytes += len(data)
        return data

    def so_far(self) -> bytes:
        """Return the data decompressed so far, truncated to the limit."""
        return bytes(self._body[: self._max_bytes])

    def finish(self) -> bytes:
        """Return the complete body.

        Raises:
            TaskFailed: With reason ``connect`` if the compressed stream is truncated, or as for ``feed``.
        """
        self._push(b"", is_last=True)
        if not all(layer.is_complete() for layer in self._layers) and not self._has_closing_tag():
            raise TaskFailed(Reason.CONNECT, "the compressed body ended early")
        return bytes(self._body)

    def is_whole(self) -> bool:
        """Return whether the body is complete although the response ended early.

        Some servers send the uncompressed size as Content-Length, and some omit the last chunk.
        """
        try:
            self._push(b"", is_last=True)
        except TaskFailed:
            return False
        compressed = [layer for layer in self._layers if layer.is_compressed]
        return (bool(compressed) and all(layer.is_complete() for layer in compressed)) or self._has_closing_tag()

    def _has_closing_tag(self) -> bool:
        return b"</html>" in self._body[-_TAIL_BYTES:].lower()
