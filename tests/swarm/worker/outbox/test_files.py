"""The storage and upload of large files."""

from __future__ import annotations

import random
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from harness.memory_api import MemoryDestination
from swarm.content.manifest import Manifest, UrlOutcome, encode_manifest
from swarm.errors import IpfsUnreachable
from swarm.executors.base import TaskFailed
from swarm.ipfs.blocks import BlockStore
from swarm.ipfs.bundle import read_bundle
from swarm.ipfs.cid import LEAF_BYTES, build
from swarm.worker.outbox.files import store_file
from swarm.worker.outbox.ipfs_upload import BlockSender
from swarm.worker.outbox.records import JournalRecord, State
from swarm.worker.outbox.storage import Storage
from tests.swarm.worker.inputs.harness import ID, generate
from tests.swarm.worker.outbox.test_ipfs_upload import record_holds


@pytest.fixture
def storage(tmp_path: Path) -> Iterator[Storage]:
    with closing(BlockStore(tmp_path / "blocks", max_bytes=10 * LEAF_BYTES, sync=False)) as blocks:
        yield Storage(blocks, owed=tuple)


async def test_file_that_does_not_fit_fails_the_attempt(tmp_path: Path, storage: Storage) -> None:
    first, second = tmp_path / "first", tmp_path / "second"
    first.write_bytes(generate(7))
    second.write_bytes(generate(7, seed=1))
    await store_file(storage, 1, first)
    for fence, message in ((1, "but this worker has room for 4,1"), (2, "ran out of space for the file second")):
        with pytest.raises(TaskFailed, match=f"too_large: .*{message}.*--max-disk") as error:
            await store_file(storage, fence, second)
        assert error.value.retryable
        storage.release(2)
    storage.release(1)
    assert (await store_file(storage, 3, second)).cid == build(generate(7, seed=1)).root


async def test_interrupted_upload_does_not_start_again(storage: Storage, autojump_clock: object) -> None:
    data = generate(9)
    ref = await storage.store(1, data)
    manifest = Manifest(task=ID, worker="0x" + "1" * 40, kind="noop", outcomes=(UrlOutcome("", attachments=(ref,)),))
    record = JournalRecord(task=ID, fence=1, state=State.STORED, manifest=encode_manifest(manifest))
    received: list[str] = []
    failures = [False, True, False, True]

    async def send_bundle(bundle: bytes, *, via_session: bool) -> bool:
        if failures and failures.pop():
            raise IpfsUnreachable("root", "restarting")
        received.extend(cid for cid, _ in read_bundle(bundle))
        return True

    sender = BlockSender(storage, MemoryDestination(None, send_bundle), record_holds([]), None, random.Random(0))
    assert await sender.send([record]) == {}
    assert sorted(received) == sorted(build(data).blocks)
