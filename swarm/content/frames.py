"""Block compression for uploads and packs.

A block is compressed as one zstd frame that declares its size. The CID names the uncompressed bytes.
"""

from __future__ import annotations

import sys
import threading
from typing import Final, Self

import attrs

from swarm.content.cid import MAX_BLOCK_BYTES, verify_block
from swarm.errors import MalformedInput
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
    """Compress a block into one frame."""
    return _thread.compressor.compress(data, zstd.ZstdCompressor.FLUSH_FRAME)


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
    try:
        decompressor = zstd.ZstdDecompressor()
        data = decompressor.decompress(frame, size_bytes + 1)
    except zstd.ZstdError as exc:
        raise MalformedInput(f"invalid zstd frame: {exc}") from exc
    if not decompressor.eof or decompressor.unused_data or len(frame) > size_bytes + MAX_OVERHEAD_BYTES:
        raise MalformedInput("the zstd frame is truncated or padded")
    return data
