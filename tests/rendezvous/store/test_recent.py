"""The cache of recently uploaded blocks."""

from rendezvous.store.recent import MAX_BLOCK_BYTES, MAX_BLOCKS, RecentBlocks
from swarm.content.frames import compress


def test_only_the_latest_small_blocks_are_kept():
    blocks = {str(number): b"%d" % number for number in range(MAX_BLOCKS + 1)} | {"large": bytes(MAX_BLOCK_BYTES + 1)}
    recent = RecentBlocks()

    recent.add(
        [(cid, compress(data)) for cid, data in blocks.items()], {cid: len(data) for cid, data in blocks.items()}
    )

    assert recent.get_many(["0", "1", str(MAX_BLOCKS), "large"]) == {"1": b"1", str(MAX_BLOCKS): b"%d" % MAX_BLOCKS}
