"""Block compression for uploads and packs.

A block is compressed as one zstd frame that declares its size. The CID names the uncompressed bytes.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Iterator
from typing import Final, Self

import attrs

from swarm.errors import MalformedInput
from swarm.ipfs.cid import MAX_BLOCK_BYTES, verify_block
from swarm.model import Cid

if sys.version_info >= (3, 14):
    from compression import zstd
else:
    from backports import zstd

_MAGIC: Final = b"\x28\xb5\x2f\xfd"
#: On web pages, the default level takes a third longer and saves at most 3%.
_LEVEL: Final = 1
#: Incompressible data grows by a frame header, and by 3 bytes per 128 KiB. A frame that grows by more is padded.
MAX_OVERHEAD_BYTES: Final = 128
#: zstd stores very short data uncompressed, and creating a decompressor for it takes 15 µs. These are the headers of
#: such frames by size: a single segment, its size, and one last raw block (RFC 8878, section 3.1.1).
_STORED_HEADERS: Final = {
    size: _MAGIC + bytes((0x20, size)) + (size << 3 | 1).to_bytes(3, "little") for size in range(256)
}
_STORED_HEADER_BYTES: Final = len(_STORED_HEADERS[0])
#: The start of a frame from ``wrap``: a single segment, whose size follows in four bytes.
_WRAPPED_PREFIX: Final = _MAGIC + b"\xa0"
_WRAPPED_HEADER_BYTES: Final = len(_WRAPPED_PREFIX) + 4
#: zstd's limit for the parts of a frame, each of which has a header.
_PART_BYTES: Final = 128 * 1024
_PART_HEADER_BYTES: Final = 3
#: A large block is compressed only if samples of it shrink to this share. Measured floating-point numbers shrink to
#: 0.94, at a cost of over 1 ms per MB for the writer and for every reader.
_MAX_COMPRESSED_SHARE: Final = 0.9
_SAMPLE_BYTES: Final = 8 * 1024
_MIN_SAMPLED_BYTES: Final = 4 * _PART_BYTES


@attrs.frozen
class CompressedBlock:
    """A frame that is known to match its CID. ``size_bytes`` is the uncompressed size."""

    cid: Cid
    size_bytes: int
    frame: bytes = attrs.field(repr=False)

    @classmethod
    def from_frame(cls, cid: Cid, frame: bytes) -> Self:
        """Verify an untrusted frame.

        Raises:
            MalformedInput: The frame or the CID is invalid.
            ContentMismatch: The content does not match the CID.
        """
        data = decompress(frame)
        verify_block(cid, data)
        return cls(cid, len(data), frame)


class _ThreadState(threading.local):
    def __init__(self) -> None:
        self.compressor = zstd.ZstdCompressor(_LEVEL)


_thread: Final = _ThreadState()


def compress(data: bytes) -> bytes:
    """Compress a block into one frame, or only wrap it if it is large and would hardly shrink."""
    if len(data) >= _MIN_SAMPLED_BYTES:
        samples = b"".join(data[start : start + _SAMPLE_BYTES] for start in range(0, len(data), _PART_BYTES))
        if len(_compress(samples)) > len(samples) * _MAX_COMPRESSED_SHARE:
            return wrap(data)
    return _compress(data)


def _compress(data: bytes) -> bytes:
    return _thread.compressor.compress(data, zstd.ZstdCompressor.FLUSH_FRAME)


def wrap(data: bytes) -> bytes:
    """Return a frame that holds a block uncompressed."""
    view = memoryview(data)
    pieces: list[bytes | memoryview] = [_WRAPPED_PREFIX, len(data).to_bytes(4, "little")]
    for start, end, header in _list_parts(len(data)):
        pieces += (header, view[start:end])
    return b"".join(pieces)


def _unwrap(frame: bytes, size_bytes: int) -> bytes | None:
    """Return the content of a frame from ``wrap``, or None for any other. zstd takes several times as long."""
    if not frame.startswith(_WRAPPED_PREFIX):
        return None
    view = memoryview(frame)
    pieces = []
    position = _WRAPPED_HEADER_BYTES
    for start, end, header in _list_parts(size_bytes):
        if not frame.startswith(header, position):
            return None
        position += _PART_HEADER_BYTES
        pieces.append(view[position : position + end - start])
        position += end - start
    return b"".join(pieces) if position == len(frame) else None


def _list_parts(size_bytes: int) -> Iterator[tuple[int, int, bytes]]:
    """Yield the range and the header of each uncompressed part."""
    for start in range(0, max(1, size_bytes), _PART_BYTES):
        end = min(start + _PART_BYTES, size_bytes)
        is_last = end == size_bytes
        yield start, end, ((end - start) << 3 | is_last).to_bytes(_PART_HEADER_BYTES, "little")


def declared_size(frame: bytes) -> int:
    """Return the uncompressed size in a frame's header.

    Raises:
        MalformedInput: The header is invalid, or exceeds the block size limit.
    """
    try:
        size_bytes = zstd.get_frame_info(frame).decompressed_size if frame.startswith(_MAGIC) else None
    except zstd.ZstdError as exc:
        raise MalformedInput(f"invalid zstd frame: {exc}") from exc
    if size_bytes is None or size_bytes > MAX_BLOCK_BYTES:
        raise MalformedInput(f"expected a zstd frame that declares a size of at most {MAX_BLOCK_BYTES} bytes")
    return size_bytes


def decompress(frame: bytes) -> bytes:
    """Decompress one frame, without checking its content against a CID.

    Raises:
        MalformedInput: The input is not exactly one frame, or exceeds the block size limit.
    """
    if frame[:_STORED_HEADER_BYTES] == _STORED_HEADERS.get(len(frame) - _STORED_HEADER_BYTES):
        return frame[_STORED_HEADER_BYTES:]
    size_bytes = declared_size(frame)
    if (unwrapped := _unwrap(frame, size_bytes)) is not None:
        return unwrapped
    try:
        decompressor = zstd.ZstdDecompressor()
        data = decompressor.decompress(frame, size_bytes + 1)
    except zstd.ZstdError as exc:
        raise MalformedInput(f"invalid zstd frame: {exc}") from exc
    if not decompressor.eof or decompressor.unused_data or len(frame) > size_bytes + MAX_OVERHEAD_BYTES:
        raise MalformedInput("the zstd frame is truncated or padded")
    return data
