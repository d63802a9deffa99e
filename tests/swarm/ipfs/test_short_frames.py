"""Frames so short that zstd stores them uncompressed."""

import random

import pytest

from swarm.errors import MalformedInput
from swarm.ipfs.frames import compress, decompress


def test_short_frames_are_decompressed_only_if_they_are_exact():
    for size in range(300):
        data = random.Random(size).randbytes(size)
        frame = compress(data)

        assert decompress(frame) == data
        for damaged in (frame[:-1], frame + b"\0", frame + frame):
            with pytest.raises(MalformedInput):
                decompress(damaged)
