"""CAR encoding and incremental parsing."""

from __future__ import annotations

import itertools
from collections.abc import Iterable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarm.errors import MalformedInput
from swarm.ipfs.car import CarReader, encode_car
from swarm.ipfs.cid import dag_pb_cid, raw_cid

BLOCKS = [*((raw_cid(data), data) for data in (b"page", b"", b"x" * 300)), (dag_pb_cid(b"node"), b"node")]
CAR = b"".join(encode_car(BLOCKS))


def read(pieces: Iterable[bytes]) -> list[tuple[str, bytes]]:
    reader = CarReader()
    blocks = [block for piece in pieces for block in reader.feed(piece)]
    reader.close()
    return blocks


@given(st.lists(st.integers(0, len(CAR)), max_size=20))
def test_blocks_round_trip_with_any_chunking(cuts: list[int]) -> None:
    edges = itertools.pairwise([0, *sorted(cuts), len(CAR)])
    assert read(CAR[start:end] for start, end in edges) == BLOCKS


@given(st.binary(max_size=200))
def test_invalid_car_is_rejected(body: bytes) -> None:
    with pytest.raises(MalformedInput):
        read([body])
