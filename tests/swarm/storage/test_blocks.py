"""Tests for the block store's atomicity, verification and size limit."""

from __future__ import annotations

import os
import resource
import sqlite3
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from swarm.content.cid import LEAF_BYTES, MAX_BLOCK_BYTES, build, raw_cid
from swarm.errors import ConfigurationError, ContentMismatch, MalformedInput, StoreFull
from swarm.storage.blocks import ABANDONED_AFTER_S, REMEASURE_AFTER_S, SMALL_BYTES, SMALL_FILE, BlockStore
from tests.tied import tied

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
    assert files(tmp_path) == []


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


def test_corrupt_block_is_missing_and_can_be_replaced(store: BlockStore, tmp_path: Path) -> None:
    data = bytes(SMALL_BYTES + 1)
    cid = put(store, data)
    (path,) = files(tmp_path)
    path.write_bytes(b"x" + data[1:])
    assert store.get(cid) is None
    assert not store.has(cid)
    put(store, data)
    assert store.get(cid) == data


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
    clock.now += REMEASURE_AFTER_S
    put(store, b"abcdefgh")
    assert store.total_bytes() == 8


def test_full_disk_leaves_nothing_half_written(store: BlockStore, tmp_path: Path) -> None:
    whole = put(store, bytes(SMALL_BYTES + 1))
    data = os.urandom(SMALL_BYTES + 50_000)
    with file_size_limit(SMALL_BYTES + 1), pytest.raises(StoreFull) as exc_info:
        put(store, data)
    assert exc_info.value.limit_bytes is None
    assert [path.name for path in files(tmp_path)] == [whole]
    assert store.total_bytes() == SMALL_BYTES + 1
    assert store.get(put(store, data)) == data


def test_unusable_directory_raises_configuration_error(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"")
    with pytest.raises(ConfigurationError, match="block directory"):
        BlockStore(tmp_path / "file" / "blocks", max_bytes=None)


def test_only_old_temporary_files_are_removed(tmp_path: Path) -> None:
    clock = Clock()
    BlockStore(tmp_path, max_bytes=None)
    for name, age_s in (("abandoned", ABANDONED_AFTER_S + 1), ("fresh", 1)):
        path = tmp_path / "incoming" / name
        path.write_bytes(b"half")
        os.utime(path, (NOW - age_s, NOW - age_s))
    BlockStore(tmp_path, max_bytes=None, clock=clock)
    assert [path.name for path in files(tmp_path)] == ["fresh"]


def test_unrelated_files_are_ignored(store: BlockStore, tmp_path: Path) -> None:
    cid = put(store, bytes(SMALL_BYTES + 1))
    (tmp_path / "blocks" / "README").write_text("x")
    (tmp_path / "blocks" / cid[-3:-1] / "notes").write_text("x")
    assert list(store.cids()) == [cid]
    assert store.collect([], min_age_s=0) == (1, SMALL_BYTES + 1)
    assert len(files(tmp_path)) == 2


def test_legacy_small_block_files_are_supported(store: BlockStore, tmp_path: Path) -> None:
    legacy, again = raw_cid(b"kept"), raw_cid(b"put again")
    for cid, data in ((legacy, b"kept"), (again, b"put again")):
        path = tmp_path / "blocks" / cid[-3:-1] / cid
        path.parent.mkdir(exist_ok=True)
        path.write_bytes(data)
    put(store, b"put again")
    assert store.get_many([legacy, again]) == {legacy: b"kept", again: b"put again"}
    assert store.missing_of([(legacy, 4), (again, 9)]) == []
    assert store.delete(legacy)
    assert store.delete(again)
    assert files(tmp_path / "blocks" / legacy[-3:-1]) == []
    assert store.get_many([legacy, again]) == {}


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


def test_truncated_leaf_is_reported_missing(store: BlockStore, tmp_path: Path) -> None:
    dag = build(os.urandom(3 * LEAF_BYTES))
    for cid, block in dag.blocks.items():
        store.put(cid, block)
    leaf = list(dag.blocks)[1]
    (path,) = (path for path in files(tmp_path) if path.name == leaf)
    os.truncate(path, 10)
    assert store.missing(dag.root) == [leaf]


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


def test_killed_process_leaves_no_partial_blocks(tmp_path: Path) -> None:
    program = """
import os, sys
from pathlib import Path
from swarm.storage.blocks import BlockStore
from swarm.content.cid import raw_cid
store = BlockStore(Path(sys.argv[1]), max_bytes=None)
while True:
    data = os.urandom(300_000)
    store.put(raw_cid(data), data)
    print(raw_cid(data), flush=True)
"""
    acknowledged = []
    with subprocess.Popen(tied([sys.executable, "-c", program, tmp_path]), stdout=subprocess.PIPE, text=True) as writer:
        assert writer.stdout is not None
        for line in writer.stdout:
            acknowledged.append(line.strip())
            if len(acknowledged) == 20:
                writer.kill()
    store = BlockStore(tmp_path, max_bytes=None)
    assert all(store.get(cid) for cid in acknowledged)
    assert all(store.get(cid) for cid in list(store.cids()))


# ── several blocks at once ────────────────────────────────────────────────────────────────────────────────────────


def batch(*contents: bytes) -> dict[str, bytes]:
    return {raw_cid(data): data for data in contents}


def test_batched_blocks_are_readable_from_any_store(store: BlockStore, tmp_path: Path) -> None:
    big = os.urandom(SMALL_BYTES + 1)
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


def test_corrupt_small_block_is_missing_and_can_be_replaced(store: BlockStore, tmp_path: Path) -> None:
    store.put_many(batch(b"hello", b"world").items())
    with closing(sqlite3.connect(tmp_path / "blocks" / SMALL_FILE)) as file, file:
        file.execute("UPDATE blocks SET data = ? WHERE cid = ?", (b"hellO", raw_cid(b"hello")))
    assert store.get_many(batch(b"hello", b"world")) == batch(b"world")
    assert not store.has(raw_cid(b"hello"))
    store.put_many(batch(b"hello").items())
    assert store.get(raw_cid(b"hello")) == b"hello"


def test_collect_keeps_referenced_and_recently_used_small_blocks(
    store: BlockStore, clock: Clock, tmp_path: Path
) -> None:
    garbage = batch(*(os.urandom(30_000) for _ in range(50)))
    store.put_many([*batch(b"named", b"put again", b"relied on").items(), *garbage.items()])
    clock.now += 7200
    store.put_many(batch(b"put again", b"fresh").items())
    assert store.missing(raw_cid(b"relied on")) == []
    assert store.collect([raw_cid(b"named")]) == (50, 1_500_000)
    assert set(store.cids()) == set(batch(b"named", b"put again", b"relied on", b"fresh"))
    assert sum(path.stat().st_size for path in files(tmp_path)) < 500_000


def test_acknowledged_batches_survive_kill(tmp_path: Path) -> None:
    program = """
import os, sys
from pathlib import Path
from swarm.storage.blocks import BlockStore
from swarm.content.cid import raw_cid
store = BlockStore(Path(sys.argv[1]), max_bytes=None)
while True:
    blocks = {raw_cid(data): data for data in (os.urandom(30_000) for _ in range(10))}
    store.put_many(blocks.items())
    print(*blocks, flush=True)
"""
    acknowledged: list[str] = []
    with subprocess.Popen(tied([sys.executable, "-c", program, tmp_path]), stdout=subprocess.PIPE, text=True) as writer:
        assert writer.stdout is not None
        for line in writer.stdout:
            acknowledged += line.split()
            if len(acknowledged) == 100:
                writer.kill()
    store = BlockStore(tmp_path, max_bytes=None)
    assert store.get_many(acknowledged).keys() == set(acknowledged)


def test_corrupt_database_serves_intact_blocks_and_accepts_replacements(tmp_path: Path) -> None:
    blocks = {raw_cid(block): block for block in (os.urandom(30_000) for _ in range(100))}
    BlockStore(tmp_path, max_bytes=None).put_many([*blocks.items()])
    with closing(sqlite3.connect(tmp_path / SMALL_FILE)) as file:
        file.execute("PRAGMA wal_checkpoint(TRUNCATE)")
    with (tmp_path / SMALL_FILE).open("r+b") as damaged:
        damaged.seek(damaged.seek(0, os.SEEK_END) // 2)
        damaged.write(bytes(100_000))

    store = BlockStore(tmp_path, max_bytes=10_000_000)
    assert store.capacity().free_bytes > 5_000_000
    assert 80 < len(store.get_many([*blocks])) < 100
    store.put_many([*blocks.items()])
    assert store.get_many([*blocks]) == blocks
    assert BlockStore(tmp_path, max_bytes=None).get_many([*blocks]) == blocks
