"""The place of a result until it is in the journal."""

import contextlib
import random

import pytest

from swarm.ipfs.blocks import BlockStore
from swarm.worker.outbox.storage import Storage


@pytest.mark.parametrize(
    ("keeps_copies", "max_bytes", "is_buffered"), [(True, None, False), (True, 1_000, True), (False, None, True)]
)
async def test_large_block_is_buffered_unless_its_copy_is_written(tmp_path, keeps_copies, max_bytes, is_buffered):
    data = random.Random(0).randbytes(500_000)
    with contextlib.closing(BlockStore(tmp_path, max_bytes=max_bytes)) as blocks:
        storage = Storage(blocks, owed=tuple, buffer_limit=lambda: 10**6, keeps_copies=keeps_copies)
        ref = await storage.store(1, data)
        await storage.evict()
        assert len(storage.take_buffered(1)) == is_buffered
        assert blocks.get(ref.cid) == (None if is_buffered else data)
