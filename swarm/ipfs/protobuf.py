"""The subset of Protocol Buffers that dag-pb and UnixFS need: varints and length-delimited fields.

Blocks come from peers, so parsing is strict. A varint must be minimal and fit in 63 bits, a field must end within its
message, and other wire types are rejected.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from swarm.errors import MalformedInput

VARINT: Final = 0
BYTES: Final = 2
#: Nine groups of seven bits give 63 bits, the limit for sizes.
MAX_VARINT_BYTES: Final = 9


def encode_varint(number: int) -> bytes:
    """Encode a non-negative integer."""
    encoded = bytearray()
    while number > 0x7F:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    encoded.append(number)
    return bytes(encoded)


def encode_field(number: int, value: int | bytes) -> bytes:
    """Encode an int as a varint field, or bytes as a length-delimited field."""
    if isinstance(value, int):
        return encode_varint(number << 3 | VARINT) + encode_varint(value)
    return encode_varint(number << 3 | BYTES) + encode_varint(len(value)) + value


def read_varint(data: bytes, at: int) -> tuple[int, int]:
    """Return the varint at offset ``at``, and the offset that follows it.

    Raises:
        MalformedInput: The varint is truncated, longer than 63 bits or not minimal.
    """
    number = 0
    for count in range(MAX_VARINT_BYTES):
        if at + count >= len(data):
            raise MalformedInput("truncated varint")
        byte = data[at + count]
        number |= (byte & 0x7F) << (7 * count)
        if byte < 0x80:
            if byte == 0 and count:
                raise MalformedInput("the varint is not in its shortest form")
            return number, at + count + 1
    raise MalformedInput("the varint has more than 63 bits")


def read_fields(data: bytes) -> Iterator[tuple[int, int | bytes]]:
    """Yield the number and value of each field in order. A value is an int for a varint and bytes otherwise.

    Raises:
        MalformedInput: The encoding is invalid.
    """
    offset = 0
    while offset < len(data):
        key, offset = read_varint(data, offset)
        number, wire_type = key >> 3, key & 7
        if wire_type == VARINT:
            value, offset = read_varint(data, offset)
            yield number, value
        elif wire_type == BYTES:
            length, offset = read_varint(data, offset)
            if length > len(data) - offset:
                raise MalformedInput(f"field {number} ends {length - (len(data) - offset)} bytes beyond its message")
            yield number, data[offset : offset + length]
            offset += length
        else:
            raise MalformedInput(f"field {number} has unsupported wire type {wire_type}")
