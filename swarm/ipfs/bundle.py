"""Bundles: the format in which workers upload compressed blocks.

A bundle is a fixed prefix followed by a MessagePack array of (CID, zstd frame) pairs. The root stores the frames
without compressing them again. The receiver must verify each frame against its CID.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Annotated, Final

import msgspec

from swarm.errors import MalformedInput
from swarm.ipfs.frames import CompressedBlock, declared_size
from swarm.model import Cid

BUNDLE_TYPE: Final = "application/vnd.task-swarm.bundle"
#: Neither JSON nor a CAR starts with a NUL.
BUNDLE_PREFIX: Final = b"\0ZB1"

MAX_BUNDLE_BYTES: Final = 4 * 1024 * 1024
MAX_DECOMPRESSED_BYTES: Final = 16 * 1024 * 1024
MAX_BLOCKS: Final = 4_096
#: More than a block's CID, its MessagePack headers and the bundle's prefix take.
_ENTRY_BYTES: Final = 80

_DECODER: Final = msgspec.msgpack.Decoder(Annotated[list[tuple[Cid, bytes]], msgspec.Meta(max_length=MAX_BLOCKS)])


def encode_bundles(blocks: Iterable[CompressedBlock]) -> Iterator[bytes]:
    """Encode blocks in as many bundles as the limits require."""
    return map(encode_bundle, group_blocks(blocks))


def group_blocks(blocks: Iterable[CompressedBlock]) -> Iterator[list[CompressedBlock]]:
    """Divide blocks among as many bundles as the limits require."""
    group: list[CompressedBlock] = []
    body_bytes = size_bytes = 0
    for block in blocks:
        body_bytes += _ENTRY_BYTES + len(block.frame)
        size_bytes += block.size_bytes
        is_full = body_bytes > MAX_BUNDLE_BYTES or size_bytes > MAX_DECOMPRESSED_BYTES or len(group) == MAX_BLOCKS
        if group and is_full:
            yield group
            group = []
            body_bytes = _ENTRY_BYTES + len(block.frame)
            size_bytes = block.size_bytes
        group.append(block)
    if group:
        yield group


def encode_bundle(blocks: Iterable[CompressedBlock]) -> bytes:
    return BUNDLE_PREFIX + msgspec.msgpack.encode([(block.cid, block.frame) for block in blocks])


def read_bundle(data: bytes) -> list[tuple[Cid, bytes]]:
    """Return a bundle's (CID, frame) pairs without decompressing them.

    Raises:
        MalformedInput: The bundle is invalid or exceeds a limit.
    """
    if not data.startswith(BUNDLE_PREFIX):
        raise MalformedInput("invalid bundle: unknown format")
    try:
        frames: list[tuple[Cid, bytes]] = _DECODER.decode(memoryview(data)[len(BUNDLE_PREFIX) :])
    except (msgspec.DecodeError, UnicodeDecodeError) as exc:
        raise MalformedInput(f"invalid bundle: {exc}") from exc
    if sum(declared_size(frame) for _, frame in frames) > MAX_DECOMPRESSED_BYTES:
        raise MalformedInput(f"the bundle decompresses to more than {MAX_DECOMPRESSED_BYTES} bytes")
    return frames
