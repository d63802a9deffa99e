"""Tests for the block store's atomicity, verification and size limit."""

from __future__ import annotations

import os
import resource
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from harness.tied import tied
from swarm.errors import ConfigurationError, ContentMismatch, MalformedInput, StoreFull
from swarm.ipfs.blocks import INDEX_FILE, BlockStore
from swarm.ipfs.cid import LEAF_BYTES, MAX_BLOCK_BYTES, build, raw_cid
from swarm.ipfs.legacy_blocks import SMALL_FILE
from swarm.ipfs.small_blocks import SmallBlocks
from tests.packs import corrupt_block, write_legacy_blocks

NOW = 1_700_000_000.0


class Clock:
    def __init__(self) -> None:
        self.now = NOW

    def __call__(self) -> float:
        return self.now


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def store(tmp_path: Path, clock: Clock) -> BlockStore:
    return BlockStore(tmp_path / "blocks", max_bytes=None, clock=clock)


def put(store: BlockStore, data: bytes) -> str:
    cid = raw_cid(data)
    store.put(cid, data)
    return cid


def files(directory: Path) -> list[Path]:
    return [path for path in directory.rglob("*") if path.is_file()]


@contextmanager
def file_size_limit(size_bytes: int) -> Iterator[None]:
    """Limit the size of any file that this process writes."""
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size_bytes, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))


def test_put_then_get(store: BlockStore) -> None:
    cid = put(store, b"hello")
    assert store.get(cid) == b"hello"
    assert store.has(cid)
    assert store.size(cid) == 5
    assert list(store.cids()) == [cid]
    assert store.total_bytes() == 5


def test_unknown_block_is_reported_missing(store: BlockStore) -> None:
    cid = raw_cid(b"never put")
    assert store.get(cid) is None
    assert not store.has(cid)
    assert store.size(cid) is None
    assert not store.delete(cid)
    assert store.read(cid) is None
    assert store.missing(cid) == [cid]


def test_second_store_on_same_directory_sees_blocks(store: BlockStore, tmp_path: Path) -> None:
    cid = put(store, b"hello")
    other = BlockStore(tmp_path / "blocks", max_bytes=None)
    assert other.get(cid) == b"hello"
    assert other.total_bytes() == 5


def test_cid_mismatch_is_rejected(store: BlockStore, tmp_path: Path) -> None:
    with pytest.raises(ContentMismatch) as exc_info:
        store.put(raw_cid(b"asked"), b"given")
    assert exc_info.value.cid == raw_cid(b"asked")
    assert list(tmp_path.rglob("*.pack")) == []


@pytest.mark.parametrize("name", ["", "../../etc/passwd", "bafkrei/../../x", "b" + "a" * 58, raw_cid(b"x").upper()])
def test_invalid_cid_is_rejected(store: BlockStore, name: str) -> None:
    for call in (store.get, store.has, store.size, store.delete, store.read, store.missing):
        with pytest.raises(MalformedInput):
            call(name)
    with pytest.raises(MalformedInput):
        store.put(name, b"x")


def test_oversized_block_is_rejected(store: BlockStore) -> None:
    data = bytes(MAX_BLOCK_BYTES + 1)
    with pytest.raises(MalformedInput):
        store.put(raw_cid(data), data)


def test_delete_frees_space(store: BlockStore) -> None:
    cid = put(store, b"hello")
    assert store.delete(cid)
    assert not store.has(cid)
    assert store.total_bytes() == 0


def test_size_limit_is_enforced(tmp_path: Path) -> None:
    store = BlockStore(tmp_path, max_bytes=10)
    put(store, b"123456")
    with pytest.raises(StoreFull) as exc_info:
        put(store, b"abcdef")
    assert exc_info.value.limit_bytes == 10
    assert list(store.cids()) == [raw_cid(b"123456")]
    put(store, b"1234")
    assert store.total_bytes() == 10
    put(store, b"1234")  # an existing block needs no space


def test_space_freed_by_another_process_is_detected(tmp_path: Path, clock: Clock) -> None:
    store = BlockStore(tmp_path, max_bytes=10, clock=clock)
    cid = put(store, b"12345678")
    BlockStore(tmp_path, max_bytes=None).delete(cid)
    put(store, b"abcdefgh")
    assert store.total_bytes() == 8


def test_size_limit_counts_compressed_bytes(tmp_path: Path) -> None:
    store = BlockStore(tmp_path, max_bytes=1000)
    put(store, bytes(100_000))
    assert store.total_bytes() == 100_000
    assert 900 < store.capacity().free_bytes < 1000


def test_unusable_directory_raises_configuration_error(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"")
    with pytest.raises(ConfigurationError, match="block directory"):
        BlockStore(tmp_path / "file" / "blocks", max_bytes=None)


def test_multi_block_file_round_trips(store: BlockStore) -> None:
    data = os.urandom(3 * LEAF_BYTES + 17)
    dag = build(data)
    for cid, block in dag.blocks.items():
        store.put(cid, block)
    assert store.read(dag.root) == data
    assert store.missing(dag.root) == []
    with pytest.raises(MalformedInput):
        store.read(dag.root, max_bytes=len(data) - 1)


def test_missing_leaf_is_reported_instead_of_truncating(store: BlockStore) -> None:
    dag = build(os.urandom(3 * LEAF_BYTES))
    for cid, block in dag.blocks.items():
        store.put(cid, block)
    leaf = list(dag.blocks)[1]
    store.delete(leaf)
    assert store.missing(dag.root) == [leaf]
    assert store.read(dag.root) is None


def test_collect_keeps_concurrent_writes(store: BlockStore, clock: Clock) -> None:
    put(store, b"old")

    def referenced() -> Iterator[str]:
        clock.now += 1
        put(store, b"put meanwhile")
        yield from ()

    assert store.collect(referenced(), min_age_s=0) == (1, 3)
    assert list(store.cids()) == [raw_cid(b"put meanwhile")]


def test_collect_keeps_referenced_and_recent_blocks(store: BlockStore, clock: Clock) -> None:
    referenced = build(os.urandom(2 * LEAF_BYTES))
    for cid, block in referenced.blocks.items():
        store.put(cid, block)
    old, again = put(store, b"old"), put(store, b"old, put again")
    clock.now += 7200
    put(store, b"old, put again")
    fresh = put(store, b"fresh")
    assert store.collect([referenced.root]) == (1, 3)
    assert set(store.cids()) == {*referenced.blocks, again, fresh}
    assert not store.has(old)


def test_concurrent_duplicate_writes_are_counted_once(tmp_path: Path) -> None:
    blocks = [os.urandom(1000) for _ in range(20)]
    store = BlockStore(tmp_path, max_bytes=20_000)
    start = threading.Barrier(4)

    def put_all() -> None:
        start.wait()
        for block in blocks:
            put(store, block)

    with ThreadPoolExecutor(4) as pool:
        for future in [pool.submit(put_all) for _ in range(4)]:
            future.result()
    assert store.total_bytes() == 20_000
    assert sorted(store.cids()) == sorted(map(raw_cid, blocks))


def test_concurrent_writes_respect_size_limit(tmp_path: Path) -> None:
    store = BlockStore(tmp_path, max_bytes=10_000)

    def fits(block: bytes) -> bool:
        try:
            put(store, block)
        except StoreFull:
            return False
        return True

    with ThreadPoolExecutor(4) as pool:
        assert sum(pool.map(fits, [os.urandom(1000) for _ in range(40)])) == 10
    assert store.total_bytes() == 10_000


# ── several blocks at once ────────────────────────────────────────────────────────────────────────────────────────


def batch(*contents: bytes) -> dict[str, bytes]:
    return {raw_cid(data): data for data in contents}


def test_batched_blocks_are_readable_from_any_store(store: BlockStore, tmp_path: Path) -> None:
    big = os.urandom(MAX_BLOCK_BYTES)
    blocks = batch(b"hello", b"", os.urandom(30_000), big)
    store.put_many(blocks.items())
    for reader in (store, BlockStore(tmp_path / "blocks", max_bytes=None)):
        assert {cid: reader.get(cid) for cid in blocks} == blocks
        assert reader.get_many([*blocks, raw_cid(b"never put")]) == blocks
        assert reader.sizes(blocks) == {cid: len(data) for cid, data in blocks.items()}
        assert sorted(reader.cids()) == sorted(blocks)
        assert reader.total_bytes() == 5 + 30_000 + len(big)
        assert reader.missing(raw_cid(b"hello"), size_bytes=5) == []


def test_single_and_batched_writes_are_deduplicated(store: BlockStore) -> None:
    put(store, b"by itself")
    store.put_many(batch(b"by itself", b"together").items())
    put(store, b"together")
    assert sorted(store.cids()) == sorted(batch(b"by itself", b"together"))
    assert store.total_bytes() == len(b"by itself" + b"together")
    assert all(store.delete(cid) for cid in list(store.cids()))
    assert store.total_bytes() == 0
    assert list(store.cids()) == []


def test_invalid_or_oversized_batch_stores_nothing(tmp_path: Path) -> None:
    store = BlockStore(tmp_path, max_bytes=10)
    with pytest.raises(ContentMismatch):
        store.put_many([*batch(b"right").items(), (raw_cid(b"asked"), b"given")])
    with pytest.raises(StoreFull):
        store.put_many(batch(b"123456", b"abcdef").items())
    assert list(store.cids()) == []
    store.put_many(batch(b"12345", b"abcde").items())
    assert store.total_bytes() == 10


def test_full_disk_leaves_no_partial_batch(store: BlockStore) -> None:
    store.put_many(batch(b"small").items())
    blocks = batch(*(os.urandom(100_000) for _ in range(5)))
    with file_size_limit(300_000), pytest.raises(StoreFull):
        store.put_many(blocks.items())
    assert list(store.cids()) == [raw_cid(b"small")]
    assert store.total_bytes() == 5
    store.put_many(blocks.items())
    assert store.get_many(blocks) == blocks


def test_corrupt_block_is_missing_and_can_be_replaced(store: BlockStore, tmp_path: Path) -> None:
    store.put_many(batch(b"hello", b"world").items())
    corrupt_block(tmp_path, raw_cid(b"hello"))
    assert store.get_many(batch(b"hello", b"world")) == batch(b"world")
    assert not store.has(raw_cid(b"hello"))
    store.put_many(batch(b"hello").items())
    assert store.get(raw_cid(b"hello")) == b"hello"


def test_collect_keeps_referenced_and_recently_used_blocks(store: BlockStore, clock: Clock, tmp_path: Path) -> None:
    garbage = batch(*(os.urandom(30_000) for _ in range(50)))
    store.put_many([*batch(b"named", b"put again", b"relied on").items(), *garbage.items()])
    clock.now += 7200
    store.put_many(batch(b"put again", b"fresh").items())
    assert store.missing(raw_cid(b"relied on")) == []
    assert store.collect([raw_cid(b"named")]) == (50, 1_500_000)
    assert set(store.cids()) == set(batch(b"named", b"put again", b"relied on", b"fresh"))
    assert sum(path.stat().st_size for path in files(tmp_path)) < 500_000


CRASHING_WRITER = """
import os, signal, sys
from pathlib import Path
from swarm.ipfs.cid import raw_cid
from swarm.ipfs.blocks import BlockStore

def run(directory, steps):
    def kill_after_io(frame, event, function):
        nonlocal steps
        if event == "c_return" and function.__name__ in ("write", "fsync", "unlink", "execute"):
            steps -= 1
            if steps < 0:
                os.kill(os.getpid(), signal.SIGKILL)

    store = BlockStore(directory, max_bytes=None)
    store.put_many([(raw_cid(data), data) for data in (b"first", b"garbage")])
    sys.setprofile(kill_after_io)
    store.put(raw_cid(b"second"), b"second")
    (directory / "acknowledged").touch()
    store.collect([raw_cid(b"first"), raw_cid(b"second")], min_age_s=0)
    os._exit(0)

for steps in range(1000):
    if os.fork() == 0:
        run(Path(sys.argv[1], str(steps)), steps)
    if (status := os.wait()[1]) != signal.SIGKILL:
        sys.exit(status != 0)
"""


@pytest.mark.slow
def test_kill_at_each_step_of_writing_and_compaction_loses_nothing(tmp_path: Path) -> None:
    subprocess.run(tied([sys.executable, "-c", CRASHING_WRITER, tmp_path]), check=True)
    assert len(list(tmp_path.iterdir())) > 20
    for directory in tmp_path.iterdir():
        with closing(BlockStore(directory, max_bytes=None, sync=False)) as store:
            put(store, b"third")
            expected = batch(b"first", b"third", *([b"second"] if (directory / "acknowledged").exists() else []))
            assert store.get_many(expected) == expected
            store.collect([], min_age_s=0)
            assert files(directory / "packs") == []


def test_damaged_index_is_reported_and_rebuilt_after_deletion(tmp_path: Path) -> None:
    blocks = dict(build(bytes(LEAF_BYTES + 1)).blocks)
    with closing(BlockStore(tmp_path, max_bytes=None)) as store:
        damaged = put(store, b"damaged")
        store.put_many(blocks.items())
    assert {path.name for path in tmp_path.iterdir()} == {INDEX_FILE, "lock", "packs"}
    corrupt_block(tmp_path, damaged)
    (tmp_path / INDEX_FILE).write_bytes(b"damaged" * 1000)
    with pytest.raises(ConfigurationError) as exc_info:
        BlockStore(tmp_path, max_bytes=None)
    assert "delete the file" in exc_info.value.hint
    (tmp_path / INDEX_FILE).unlink()
    assert BlockStore(tmp_path, max_bytes=None).get_many([damaged, *blocks]) == blocks


def test_outdated_index_does_not_lose_appended_blocks(tmp_path: Path) -> None:
    with closing(BlockStore(tmp_path, max_bytes=None)) as store:
        put(store, b"first")
    outdated = (tmp_path / INDEX_FILE).read_bytes()
    with closing(BlockStore(tmp_path, max_bytes=None)) as store:
        store.put_many(batch(b"second", b"third").items())
    (tmp_path / INDEX_FILE).write_bytes(outdated)
    with closing(BlockStore(tmp_path, max_bytes=None)) as store:
        put(store, b"fourth")
        expected = batch(b"first", b"second", b"third", b"fourth")
        assert store.get_many(expected) == expected


def test_truncated_pack_loses_only_its_last_block(store: BlockStore, tmp_path: Path) -> None:
    blocks = batch(b"first", b"last")
    store.put_many(blocks.items())
    (pack,) = tmp_path.rglob("*.pack")
    os.truncate(pack, pack.stat().st_size - 1)
    assert store.get_many(blocks) == batch(b"first")
    store.put_many(blocks.items())
    assert store.get_many(blocks) == blocks


# ── directories of earlier releases ───────────────────────────────────────────────────────────────────────────────


def test_interrupted_upgrade_is_resumed(tmp_path: Path) -> None:
    blocks = write_legacy_blocks(tmp_path)
    notes = next(tmp_path.glob("??")) / "notes"
    notes.touch()
    with file_size_limit(1_500_000), pytest.raises(StoreFull):
        BlockStore(tmp_path, max_bytes=None)
    assert BlockStore(tmp_path, max_bytes=10).get_many(blocks) == blocks
    assert list(tmp_path.glob("??/*")) == [notes]
    assert list(tmp_path.glob("small*")) == []


def test_upgrade_is_refused_while_an_earlier_release_runs(tmp_path: Path) -> None:
    write_legacy_blocks(tmp_path)
    with closing(SmallBlocks(tmp_path / SMALL_FILE)), pytest.raises(ConfigurationError, match="is using"):
        BlockStore(tmp_path, max_bytes=None)


def test_upgrade_recovers_intact_blocks_and_keeps_a_damaged_database(tmp_path: Path) -> None:
    blocks = write_legacy_blocks(tmp_path)
    with (tmp_path / SMALL_FILE).open("r+b") as damaged:
        damaged.seek(damaged.seek(0, os.SEEK_END) // 2)
        damaged.write(bytes(100_000))
    assert len(blocks) - 20 < len(BlockStore(tmp_path, max_bytes=None).get_many(blocks)) < len(blocks)
    assert (tmp_path / f"{SMALL_FILE}.damaged").exists()
