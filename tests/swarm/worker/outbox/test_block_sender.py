"""Tests for the choice between the IPFS API and bundles."""

import random
from typing import Any

import trio
from trio.testing import MockClock

from swarm.content.bundle import read_bundle
from swarm.testing import MemoryIpfs
from swarm.worker.outbox.block_sender import BlockSender, upload_all
from swarm.worker.outbox.records import JournalRecord, State
from swarm.worker.outbox.storage import compress_file


async def test_bundles_replace_a_failing_ipfs_api_for_a_while(autojump_clock: MockClock) -> None:
    ipfs = MemoryIpfs()
    bundled: list[str] = []
    holds: list[str] = []
    no_storage: Any = None  # the records contain their blocks

    async def send_bundle(bundle: bytes, **_: bool) -> bool:
        bundled.extend(cid for cid, _ in read_bundle(bundle))
        return True

    sender = BlockSender(
        no_storage,
        open_uploader=lambda: ipfs,
        send_blocks=upload_all,
        send_bundle=send_bundle,
        hold=holds.append,
        resume=holds.remove,
        rng=random.Random(0),
        uses_kubo=lambda: True,
    )

    async def send(body: bytes) -> str:
        (block,) = compress_file(body)
        await sender.send([JournalRecord(task="", fence=1, state=State.STORED, size_bytes=len(body), blocks=(block,))])
        return block.cid

    ipfs.down = True
    first = await send(b"first")
    ipfs.down = False
    second = await send(b"second")
    await trio.sleep(61)  # mock time
    third = await send(b"third")

    assert bundled == [first, second]
    assert list(ipfs.blocks) == [third]
    assert holds == []
