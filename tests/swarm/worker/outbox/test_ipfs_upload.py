"""Tests for the choice between the IPFS API and bundles."""

import random
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import trio
from trio.testing import MockClock

from harness.memory_api import MemoryDestination, MemoryIpfs
from swarm.content.manifest import Manifest, UrlOutcome, encode_manifest
from swarm.errors import IpfsUnreachable
from swarm.ipfs.blocks import BlockStore
from swarm.ipfs.bundle import read_bundle
from swarm.ipfs.frames import CompressedBlock
from swarm.worker.outbox.ipfs_upload import BlockSender
from swarm.worker.outbox.records import JournalRecord, State
from swarm.worker.outbox.storage import Storage, compress_file


def record_holds(holds):
    return SimpleNamespace(stall=lambda reason, _stall: holds.append(reason), resume=holds.remove)


async def test_bundles_replace_a_failing_ipfs_api_for_a_while(autojump_clock: MockClock) -> None:
    ipfs = MemoryIpfs()
    bundled: list[str] = []
    holds = []
    no_storage: Any = None  # the records contain their blocks

    async def send_bundle(bundle: bytes, **_: bool) -> bool:
        bundled.extend(cid for cid, _ in read_bundle(bundle))
        return True

    sender = BlockSender(
        no_storage, MemoryDestination(ipfs, send_bundle, uses_kubo=True), record_holds(holds), None, random.Random(0)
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


async def test_batches_that_time_out_together_are_retried_in_turn(autojump_clock):
    attempts = []
    sending = set()
    delivered = []

    async def send_bundle(bundle, **_):
        attempts.append(bundle)
        count = len(attempts)
        is_alone = not sending
        sending.add(bundle)
        await trio.sleep(100)
        sending.remove(bundle)
        if len(attempts) > count or not is_alone:
            raise IpfsUnreachable("root", "timed out")
        delivered.extend(cid for cid, _ in read_bundle(bundle))
        return True

    sender = BlockSender(None, MemoryDestination(MemoryIpfs(), send_bundle), record_holds([]), None, random.Random(0))
    blocks = [compress_file(bytes([number]))[0] for number in range(4)]
    records = [JournalRecord(task=one.cid, fence=1, state=State.STORED, size_bytes=1, blocks=(one,)) for one in blocks]
    with trio.fail_after(400):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(sender.send, records[:2])
            nursery.start_soon(sender.send, records[2:])

    assert len(attempts) == 4
    assert sorted(delivered) == sorted(block.cid for block in blocks)


async def test_a_damaged_block_is_reported_as_lost_once_the_root_rejects_it(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    async def send_bundle(bundle: bytes, **_: bool) -> bool:
        return all(CompressedBlock.from_frame(cid, frame) for cid, frame in read_bundle(bundle))

    holds = []
    data = random.Random(0).randbytes(600_000)
    with closing(BlockStore(tmp_path, max_bytes=None, sync=False)) as blocks:
        storage = Storage(blocks, owed=list)
        outcome = UrlOutcome(url="", records=await storage.store(1, data), record_count=1)
        manifest = Manifest(
            task="0192f0c1-0000-7000-8000-000000000000", worker="0x" + "1" * 40, kind="noop", outcomes=(outcome,)
        )
        record = JournalRecord(
            task=manifest.task, fence=1, state=State.STORED, manifest=encode_manifest(manifest), size_bytes=len(data)
        )
        sender = BlockSender(
            storage, MemoryDestination(MemoryIpfs(), send_bundle), record_holds(holds), None, random.Random(0)
        )
        assert await sender.send([record]) == {}
        (pack,) = (tmp_path / "packs").iterdir()
        pack.write_bytes(pack.read_bytes().replace(data[:16], bytes(16)))
        assert list(await sender.send([record])) == [record.key]
    assert holds == []
