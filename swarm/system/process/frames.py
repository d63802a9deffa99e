"""Message framing for subprocess pipes. A frame is two 4-byte lengths, a head and a body."""

from __future__ import annotations

import struct
from typing import BinaryIO, Final

LENGTHS: Final = struct.Struct(">II")


def encode_frame(head: bytes, body: bytes) -> bytes:
    return LENGTHS.pack(len(head), len(body)) + head + body


def read_frame(stream: BinaryIO) -> tuple[bytes, bytes] | None:
    """Return the head and body of the next frame, or None if the stream ends before the frame does."""
    lengths = stream.read(LENGTHS.size)
    if len(lengths) < LENGTHS.size:
        return None
    head_bytes, body_bytes = LENGTHS.unpack(lengths)
    head = stream.read(head_bytes)
    body = stream.read(body_bytes)
    if len(head) < head_bytes or len(body) < body_bytes:
        return None
    return head, body
