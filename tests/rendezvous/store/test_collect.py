"""Tests for garbage collection while the root is running."""

from __future__ import annotations

import asyncio
import os
import sqlite3
import threading
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any, cast

import pytest

from harness.api import running_api
from harness.patience import TEST_TIMEOUT_S
from rendezvous.directory import open_directory
from rendezvous.ledger.db.engine import open_engine
from rendezvous.ledger.db.migrate import migrate
from rendezvous.settings import RootSettings
from rendezvous.store.collect import collect, collect_from
from rendezvous.store.directory import DirectoryStore
from rendezvous.store.when_full import COLLECT_EVERY_S, free_when_full
from swarm.content.manifest import ContentRef, UrlOutcome
from swarm.errors import ConfigurationError, LedgerUnavailable, StoreFull
from swarm.ipfs.blocks import INDEX_FILE, BlockStore
from swarm.ipfs.cid import LEAF_BYTES, build, raw_cid


class ReaderWithoutInputs:
    def is_new_start_unconfirmed(self) -> bool:
        return False

    def iter_stored_inputs(self) -> Iterator[str]:
        yield from ()


async def test_blocks_stored_or_reused_during_the_scan_are_kept(tmp_path: Path) -> None:
    blocks = BlockStore(tmp_path, max_bytes=None)
    blocks.put_many([(raw_cid(data), data) for data in (b"abandoned", b"reused")])

    class ConcurrentReader(ReaderWithoutInputs):
        def result_cids(self) -> Iterator[str]:
            blocks.put(raw_cid(b"new"), b"new")
            blocks.missing(raw_cid(b"reused"))
            yield from ()

    blocks.clock = lambda: time.time() + 60
    assert await collect_from(DirectoryStore(blocks), cast(Any, ConcurrentReader()), min_age_s=30.0) == (1, 9)
    assert set(blocks.cids()) == {raw_cid(b"new"), raw_cid(b"reused")}


def age(directory: Path, *, by_s: float) -> None:
    """Make all stored blocks older."""
    (path,) = directory.rglob(INDEX_FILE)
    with closing(sqlite3.connect(path)) as file, file:
        file.execute("UPDATE pack_blocks SET used_at = used_at - ?", (by_s,))


async def test_full_store_collects_only_unreferenced_blocks(tmp_path: Path) -> None:
    async with running_api(tmp_path, max_disk=3_000) as api:
        alice, carol = await api.worker("alice"), await api.requester("carol")
        await api.submit(carol, 1)
        (grant,) = (await alice.poll(want=1))["grants"]
        body = os.urandom(1_000)
        manifest = alice.manifest(
            grant["task"]["id"],
            outcomes=(UrlOutcome(url=grant["task"]["urls"][0], body=ContentRef(cid=raw_cid(body), size_bytes=1_000)),),
        )
        store = api.server.store
        await store.put(raw_cid(body), body)
        done = {"task": grant["task"]["id"], "fence": grant["fence"], "cid": raw_cid(manifest), "manifest": manifest}
        (outcome,) = (await alice.poll(done=[done]))["outcomes"]
        assert outcome["status"] == "completed"
        abandoned, fresh, late = (os.urandom(1_000) for _ in range(3))
        await store.put(raw_cid(abandoned), abandoned)
        age(tmp_path, by_s=7_200.0)
        await store.put(raw_cid(fresh), fresh)

        await store.put(raw_cid(late), late)

        assert await store.get(raw_cid(abandoned)) is None
        assert await store.get(raw_cid(body)) == body
        assert await store.get(raw_cid(fresh)) == fresh
        assert await store.get(raw_cid(late)) == late
        with pytest.raises(StoreFull):
            await store.put(raw_cid(b"more"), b"more")


class Collector:
    """A collection callback that counts its calls."""

    def __init__(self, store: DirectoryStore) -> None:
        self.calls = 0
        self.error: LedgerUnavailable | None = None
        self._store = store

    async def __call__(self) -> tuple[int, int]:
        self.calls += 1
        await asyncio.sleep(0)
        if self.error is not None:
            raise self.error
        return await self._store.sweep([], min_age_s=-1.0)


async def test_collection_is_rate_limited(tmp_path: Path) -> None:
    full = DirectoryStore(BlockStore(tmp_path, max_bytes=4))
    collector, now = Collector(full), 0.0
    async with free_when_full(full, collector, clock=lambda: now) as store:
        for _ in range(3):
            with pytest.raises(StoreFull):
                await store.put(raw_cid(b"12345"), b"12345")
        assert collector.calls == 1
        now += COLLECT_EVERY_S
        with pytest.raises(StoreFull):
            await store.put(raw_cid(b"12345"), b"12345")
        assert collector.calls == 2


async def test_write_from_within_collection_does_not_deadlock(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rendezvous.store.when_full.WAIT_S", 10 * TEST_TIMEOUT_S)
    full = DirectoryStore(BlockStore(tmp_path, max_bytes=4))

    async def collect_and_store() -> tuple[int, int]:
        with pytest.raises(StoreFull):
            await full.put(raw_cid(b"came back"), b"came back")
        return 0, 0

    async with asyncio.timeout(TEST_TIMEOUT_S), free_when_full(full, collect_and_store) as store:
        with pytest.raises(StoreFull):
            await store.put(raw_cid(b"12345"), b"12345")


async def test_concurrent_writes_share_one_collection(tmp_path: Path) -> None:
    full = DirectoryStore(BlockStore(tmp_path, max_bytes=4))
    collector = Collector(full)
    async with free_when_full(full, collector) as store:
        await store.put(raw_cid(b"1234"), b"1234")
        async with asyncio.TaskGroup() as group:
            for body in (b"ab", b"cd"):
                group.create_task(store.put(raw_cid(body), body))
        assert collector.calls == 1
        assert await store.get(raw_cid(b"ab")) is not None
        assert await store.get(raw_cid(b"cd")) is not None


async def test_failed_collection_raises_store_full(tmp_path: Path) -> None:
    full = DirectoryStore(BlockStore(tmp_path, max_bytes=4))
    collector = Collector(full)
    collector.error = LedgerUnavailable("ledger.sqlite", "gone")
    async with free_when_full(full, collector) as store:
        with pytest.raises(StoreFull):
            await store.put(raw_cid(b"12345"), b"12345")
    assert collector.calls == 1


async def test_cancellation_during_collector_shutdown_propagates(tmp_path: Path) -> None:
    full = DirectoryStore(BlockStore(tmp_path, max_bytes=4))
    started, ending, may_end = asyncio.Event(), asyncio.Event(), asyncio.Event()
    puts: list[asyncio.Task[None]] = []

    async def collect_slowly() -> tuple[int, int]:
        started.set()
        try:
            await asyncio.Event().wait()
        finally:
            ending.set()
            await may_end.wait()
        return 0, 0

    async def serve() -> None:
        async with free_when_full(full, collect_slowly) as store:
            puts.append(asyncio.create_task(store.put(raw_cid(b"12345"), b"12345")))
            await started.wait()

    async with asyncio.timeout(TEST_TIMEOUT_S):
        serving = asyncio.create_task(serve())
        await ending.wait()
        serving.cancel()
        await asyncio.wait({serving})
        may_end.set()
        assert serving.cancelled()
        assert isinstance((await asyncio.gather(*puts, return_exceptions=True))[0], StoreFull)


async def test_ledger_scan_does_not_block_event_loop(tmp_path: Path) -> None:
    loop_ran = threading.Event()

    class SlowReader(ReaderWithoutInputs):
        def result_cids(self) -> Iterator[str]:
            assert loop_ran.wait(TEST_TIMEOUT_S), "the ledger scan blocked the event loop"
            yield from ()

    store = DirectoryStore(BlockStore(tmp_path, max_bytes=None))
    await store.put(raw_cid(b"old"), b"old")
    collecting = asyncio.create_task(collect_from(store, cast(Any, SlowReader()), min_age_s=-10.0))
    await asyncio.sleep(0)
    loop_ran.set()
    assert (await collecting)[0] == 1


async def test_all_blocks_of_a_large_result_are_kept(tmp_path: Path) -> None:
    body = build(bytes(LEAF_BYTES + 1))
    async with running_api(tmp_path) as api:
        alice, store, reader = await api.worker("alice"), api.server.store, api.server.ledger.reader
        await api.submit(api.operator)
        (grant,) = (await alice.poll(want=1))["grants"]
        outcome = UrlOutcome(url=grant["task"]["urls"][0], body=ContentRef(body.root, LEAF_BYTES + 1))
        done = alice.done(grant, outcomes=(outcome,))
        await store.put_many([*body.blocks.items(), (done["cid"], done.pop("manifest"))])
        await alice.poll(done=[done])
        assert await collect_from(store, reader, min_age_s=-10.0) == (0, 0)

        await store.delete(body.root)
        with pytest.raises(ConfigurationError, match=f"{body.root} of a large file"):
            await collect_from(store, reader, min_age_s=-10.0)
        await store.put_many([(body.root, body.blocks[body.root])])
        assert await store.read(body.root, LEAF_BYTES + 1) == bytes(LEAF_BYTES + 1)

        await store.delete(done["cid"])
        with pytest.raises(ConfigurationError, match="nothing was deleted"):
            await collect_from(store, reader, min_age_s=-10.0)


async def test_blocks_are_kept_while_the_data_directory_has_another_ledger(tmp_path: Path) -> None:
    with open_directory(tmp_path / "café") as directory:
        for location in (directory.ledger_url, str(tmp_path / "other.sqlite")):
            engine = open_engine(location)
            migrate(engine)
            engine.dispose()
        with closing(BlockStore(directory.blocks, max_bytes=None)) as blocks:
            blocks.put(raw_cid(b"tea"), b"tea")
        with pytest.raises(ConfigurationError, match=r"ledger\.sqlite may refer to blocks"):
            await collect(RootSettings(ledger=str(tmp_path / "other.sqlite")), directory, min_age_s=-10.0)
        assert await collect(RootSettings(), directory, min_age_s=-10.0) == (1, 3)
