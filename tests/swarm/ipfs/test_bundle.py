from __future__ import annotations

import contextlib
import random

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.errors import MalformedInput
from swarm.ipfs.bundle import BUNDLE_PREFIX, MAX_BLOCKS, encode_bundles, read_bundle
from swarm.ipfs.cid import LEAF_BYTES, raw_cid
from swarm.ipfs.frames import CompressedBlock, compress


@pytest.mark.parametrize(
    ("data", "count"),
    [(b"", MAX_BLOCKS + 1), (bytes(LEAF_BYTES), 17), (random.Random(1).randbytes(LEAF_BYTES), 4)],
    ids=["blocks", "decompressed size", "compressed size"],
)
def test_bundles_are_split_at_each_limit(data: bytes, count: int) -> None:
    block = CompressedBlock(raw_cid(data), len(data), compress(data))
    first, second = map(read_bundle, encode_bundles([block] * count))
    assert first + second == [(block.cid, block.frame)] * count


@pytest.mark.parametrize(("size_bytes", "count"), [(0, MAX_BLOCKS + 1), (LEAF_BYTES, 17)])
def test_oversized_bundle_is_rejected(size_bytes: int, count: int) -> None:
    data = bytes(size_bytes)
    with pytest.raises(MalformedInput):
        read_bundle(BUNDLE_PREFIX + msgspec.msgpack.encode([(raw_cid(data), compress(data))] * count))


@given(st.sampled_from([b"", b"\x91\x92\xa1", b"\x91\x92\xa0\xc4\x01"]), st.binary())
def test_invalid_bundle_raises_only_malformed_input(start: bytes, rest: bytes) -> None:
    with contextlib.suppress(MalformedInput):
        read_bundle(BUNDLE_PREFIX + start + rest)
