"""CARv1, the block stream format of Kubo's ``dag/import`` and ``dag/export``.

Input comes from peers, so parsing is strict and bounded, and only the CID form of ``swarm.ipfs.cid`` is accepted.
The caller must verify each block against its CID.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Final

from swarm.errors import MalformedInput
from swarm.ipfs.cid import CID_BYTES, MAX_BLOCK_BYTES, cid_bytes, cid_from_bytes
from swarm.ipfs.protobuf import MAX_VARINT_BYTES, encode_varint, read_varint
from swarm.model import Cid

#: The media type.
CAR_TYPE: Final = "application/vnd.ipld.car"
#: The DAG-CBOR encoding of ``{"roots": [CID], "version": 1}``, split around the CID.
_HEADER: Final = (b"\xa2\x65roots\x81\xd8\x2a\x58\x25\x00", b"\x67version\x01")
_ANY_HEADER: Final = re.compile(rb"\xa2\x65roots[\x80-\x9b].*\x67version\x01", re.DOTALL)
#: Enough for a few hundred roots, which are ignored anyway.
MAX_HEAD_BYTES: Final = 16 * 1024


def encode_car(blocks: Iterable[tuple[Cid, bytes]]) -> Iterator[bytes]:
    """Encode blocks as a CAR. Readers require a root, so the first block is used. No blocks give no output."""
    for index, (cid, data) in enumerate(blocks):
        if not index:
            yield encode_header(cid)
        yield encode_prefix(cid, data)
        yield data


def encode_header(root: Cid) -> bytes:
    """Encode the start of a CAR. Its length is the same for every root."""
    header = cid_bytes(root).join(_HEADER)
    return encode_varint(len(header)) + header


def encode_prefix(cid: Cid, data: bytes) -> bytes:
    """Encode the length and the CID that precede a block."""
    return encode_varint(CID_BYTES + len(data)) + cid_bytes(cid)


def parse_header(header: bytes) -> Cid:
    """Return the root of a CAR, given the bytes that ``encode_header`` would produce.

    Raises:
        MalformedInput: It is not the header of a CARv1 with one supported root.
    """
    if not (is_car(header) and header.endswith(_HEADER[1])):
        raise MalformedInput("not a CARv1 file with one root")
    return cid_from_bytes(header[1 + len(_HEADER[0]) : -len(_HEADER[1])])


def is_car(data: bytes) -> bool:
    """Return whether the data starts like a CAR, which JSON never does."""
    return data.startswith(_HEADER[0], 1)  # skip the header's length


def read_car(data: bytes) -> list[tuple[Cid, bytes]]:
    """Return the blocks of a complete CAR.

    Raises:
        MalformedInput: The CAR is invalid or has an unsupported block.
    """
    reader = CarReader()
    blocks = [*reader.feed(data)]
    reader.close()
    return blocks


class CarReader:
    """An incremental CAR parser."""

    def __init__(self) -> None:
        self._buffer = bytearray()
        self._has_header = False

    def feed(self, piece: bytes) -> Iterator[tuple[Cid, bytes]]:
        """Add data and yield the blocks that it completes. The caller must exhaust the iterator.

        Raises:
            MalformedInput: The CAR is invalid or has an unsupported block.
        """
        if self._buffer:
            self._buffer += piece
        data = self._buffer or piece  # a whole CAR is not copied first
        offset = 0
        while (section := self._find_section(data, offset)) is not None:
            start, offset = section
            if self._has_header:
                body = min(start + CID_BYTES, offset)
                yield cid_from_bytes(bytes(data[start:body])), bytes(data[body:offset])
            elif _ANY_HEADER.fullmatch(data, start, offset):
                self._has_header = True
            else:
                raise MalformedInput("not a CARv1 stream")
        if self._buffer:
            del self._buffer[:offset]
        else:
            self._buffer += piece[offset:]

    def close(self) -> None:
        """Signal the end of the stream.

        Raises:
            MalformedInput: The CAR is truncated.
        """
        if self._buffer or not self._has_header:
            raise MalformedInput("the CAR is truncated")

    def _find_section(self, data: bytes | bytearray, offset: int) -> tuple[int, int] | None:
        """Return the start and end of the payload of the section at ``offset``, or None if it is incomplete."""
        prefix = bytes(data[offset : offset + MAX_VARINT_BYTES])
        if len(prefix) < MAX_VARINT_BYTES and (not prefix or min(prefix) >= 0x80):
            return None
        size_bytes, length = read_varint(prefix, 0)
        limit = CID_BYTES + MAX_BLOCK_BYTES if self._has_header else MAX_HEAD_BYTES
        if size_bytes > limit:
            raise MalformedInput(f"a CAR section of {size_bytes} bytes exceeds the limit of {limit}")
        end = offset + length + size_bytes
        return (offset + length, end) if end <= len(data) else None
