"""Tests for block compression."""

from __future__ import annotations

from random import Random

import pytest

from swarm.errors import ContentMismatch, MalformedInput
from swarm.ipfs.cid import MAX_BLOCK_BYTES, raw_cid
from swarm.ipfs.frames import CompressedBlock, compress, decompress, wrap, zstd

FRAME = compress(b"hello" * 100)
_streaming = zstd.ZstdCompressor()
INVALID = {
    "empty": b"",
    "uncompressed": b"hello",
    "truncated": FRAME[:-1],
    "two frames": FRAME + FRAME,
    "wrapped and truncated": wrap(b"hello")[:-1],
    "wrapped and padded": wrap(b"hello") + b"!",
    "too large": compress(bytes(MAX_BLOCK_BYTES + 1)),
    "no declared size": _streaming.compress(b"hello") + _streaming.flush(),
    "skippable": b"\x50\x2a\x4d\x18" + bytes(4),
}


@pytest.mark.parametrize("size_bytes", [0, 1, MAX_BLOCK_BYTES])
def test_blocks_round_trip(size_bytes: int) -> None:
    for data in (bytes(size_bytes), Random(0).randbytes(size_bytes)):
        block = CompressedBlock.from_frame(raw_cid(data), compress(data))
        assert (block.size_bytes, decompress(block.frame)) == (size_bytes, data)


@pytest.mark.parametrize("name", INVALID)
def test_invalid_frame_is_rejected(name: str) -> None:
    with pytest.raises(MalformedInput):
        decompress(INVALID[name])


def test_cid_must_name_the_uncompressed_bytes() -> None:
    with pytest.raises(ContentMismatch):
        CompressedBlock.from_frame(raw_cid(FRAME), FRAME)


@pytest.mark.parametrize("size_bytes", [0, 1, 128 * 1024, 128 * 1024 + 1, MAX_BLOCK_BYTES])
def test_zstd_reads_wrapped_blocks(size_bytes: int) -> None:
    data = Random(0).randbytes(size_bytes)
    assert zstd.decompress(wrap(data)) == decompress(wrap(data)) == data


def test_large_block_is_compressed_if_a_part_of_it_shrinks() -> None:
    data = Random(0).randbytes(750_000) + bytes(250_000)
    assert len(compress(data)) < 800_000
