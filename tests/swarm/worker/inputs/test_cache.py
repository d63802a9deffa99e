"""The worker's cache of inputs."""

from __future__ import annotations

import os
import resource
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest
import trio

from harness.patience import TEST_TIMEOUT_S
from swarm.errors import StoreFull
from swarm.executors.base import TaskDeferred, TaskFailed
from swarm.ipfs.blocks import BlockStore
from swarm.ipfs.cid import LEAF_BYTES
from swarm.worker.inputs.service import open_cache
from swarm.worker.outbox.storage import Storage
from swarm.worker.traffic import MonthlyCap, Traffic
from tests.swarm.worker.inputs.harness import Worker, generate

DATA = generate(3)


@pytest.mark.parametrize("data", [b"", b"small", DATA, bytes(3 * LEAF_BYTES)], ids=["empty", "small", "large", "zeros"])
async def test_input_is_downloaded_once_for_concurrent_calls_and_restarts(tmp_path: Path, data: bytes) -> None:
    worker = Worker(tmp_path)
    async with trio.open_nursery() as nursery:
        for _ in range(4):
            nursery.start_soon(worker.use, data)
    assert len(worker.sent) == len(set(worker.sent))
    path = await worker.use(data)
    assert (path.name, path.stat().st_mode & 0o222) == ("model.bin", 0)

    restarted = Worker(tmp_path)
    assert await restarted.use(data) == path
    assert (restarted.sent, restarted.cache.total_bytes) == ([], len(data))


async def test_a_worker_without_a_peer_requests_six_leaves_at_once(tmp_path):
    worker = Worker(tmp_path)
    requests = []
    enough = trio.Event()

    async def wait_for_others():
        requests.append(None)
        if len(requests) == 6:
            enough.set()
        await enough.wait()

    worker.before_leaf = wait_for_others
    with trio.fail_after(TEST_TIMEOUT_S):
        await worker.use(generate(10))
    assert len(worker.sent) == len(set(worker.sent)) == 10


async def test_interrupted_download_is_resumed(tmp_path: Path) -> None:
    worker, data = Worker(tmp_path), generate(6)

    async def interrupt() -> None:
        if len(worker.sent) >= 4:
            scope.cancel()
            await trio.sleep_forever()

    worker.before_leaf = interrupt
    with trio.CancelScope() as scope:
        await worker.use(data)
    assert scope.cancelled_caught
    restarted = Worker(tmp_path)
    await restarted.use(data)
    assert 2 <= len(restarted.sent) <= 3  # one leaf may have arrived but not been written


def overwrite(path: Path) -> None:
    path.chmod(0o600)
    with path.open("r+b") as file:
        file.write(b"changed")


def replace(path: Path) -> None:
    path.unlink()
    path.write_bytes(b"changed")


@pytest.mark.parametrize(("change", "downloads"), [(overwrite, 1), (replace, 0)])
async def test_modified_input_fails_the_call_and_is_repaired(
    tmp_path: Path, change: Callable[[Path], None], downloads: int
) -> None:
    worker = Worker(tmp_path)
    with pytest.raises(TaskFailed, match="input_modified"):
        async with worker.open(DATA) as path:
            change(path)
    await worker.use(DATA)
    assert len(worker.sent) == 3 + downloads


async def test_deleted_or_damaged_input_is_restored(tmp_path: Path) -> None:
    worker = Worker(tmp_path / "inputs")
    async with worker.open(DATA) as path:
        path.unlink()
    await worker.use(DATA)
    shutil.rmtree(tmp_path / "inputs")
    await worker.use(DATA)

    before = path.stat()
    overwrite(path)
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
    await Worker(tmp_path / "inputs").use(DATA)


async def test_least_recently_used_input_is_evicted_unless_it_is_in_use(tmp_path: Path) -> None:
    worker = Worker(tmp_path, max_bytes=250)
    first, second, third = (generate(1, seed) for seed in range(3))
    kept, evicted = await worker.use(first), await worker.use(second)
    await worker.use(first)
    await worker.use(third)
    assert (kept.exists(), evicted.exists(), worker.cache.total_bytes) == (True, False, 200)

    async with worker.open(first), worker.open(third):
        with pytest.raises(TaskDeferred):
            await worker.use(second)
    with pytest.raises(TaskFailed, match=r"input_too_large: .* --max-disk is 250") as error:
        await worker.use(bytes(251))
    assert error.value.retryable
    assert kept.exists()


async def test_full_disk_fails_only_the_attempt_and_leaves_nothing(tmp_path: Path) -> None:
    worker = Worker(tmp_path)
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)

    async def fill_disk() -> None:
        resource.setrlimit(resource.RLIMIT_FSIZE, (LEAF_BYTES, limits[1]))

    worker.before_leaf = fill_disk
    try:
        with pytest.raises(TaskFailed, match="input_too_large: cannot store"):
            await worker.use(DATA)
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert os.listdir(tmp_path) == []
    worker.before_leaf = trio.lowlevel.checkpoint
    await worker.use(DATA)


async def test_inputs_and_results_share_the_disk_limit(tmp_path: Path) -> None:
    await Worker(tmp_path / "inputs").use(DATA)
    blocks = BlockStore(tmp_path / "blocks", max_bytes=3 * LEAF_BYTES, sync=False)
    try:
        storage = Storage(blocks, owed=tuple)
        cache = open_cache(tmp_path, 3 * LEAF_BYTES, blocks, storage)
        await storage.store(1, b"small")
        assert cache.total_bytes == len(DATA)
        await storage.store(2, generate(3, seed=1))
        assert cache.total_bytes == 0
        with pytest.raises(StoreFull):
            await storage.store(3, generate(3, seed=2))
    finally:
        blocks.close()


async def test_an_input_beyond_the_monthly_cap_is_not_downloaded(tmp_path: Path) -> None:
    cap = MonthlyCap(LEAF_BYTES, tmp_path / "traffic.json")
    traffic = Traffic(bytes_per_s=None, cap=cap, max_body_bytes=1, at_cap=lambda: None)
    worker = Worker(tmp_path, traffic=traffic)
    with pytest.raises(TaskDeferred, match="monthly traffic cap"):
        await worker.use(generate(8))
    assert cap.remaining_bytes == LEAF_BYTES


@pytest.mark.parametrize("name", ["", "..", "../data", "/etc/passwd"])
async def test_name_cannot_leave_the_cache(tmp_path: Path, name: str) -> None:
    with pytest.raises(TaskFailed, match="not a file name"):
        async with Worker(tmp_path).open(b"small", name):
            pass
