"""Tests for the pins that the root creates and removes in a real Kubo."""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Container, Iterator
from pathlib import Path

import aiohttp
import pytest
import pytest_asyncio
from structlog.testing import capture_logs

from harness.api import running_api
from harness.services.kubo import Kubo, running_kubo
from rendezvous.store.kubo import KuboStore, open_kubo_store
from rendezvous.store.kubo_client import MAX_READ_BLOCKS, KuboClient
from rendezvous.store.kubo_sweep import sweep_pins
from rendezvous.store.port import RootStore
from swarm.ipfs.cid import LEAF_BYTES, build, raw_cid

LARGE_FILE = build(bytes(LEAF_BYTES + 1))


@pytest.fixture(scope="module")
def kubo(tmp_path_factory: pytest.TempPathFactory, needs_kubo: None) -> Iterator[Kubo]:
    with running_kubo(tmp_path_factory.mktemp("kubo")) as daemon:
        yield daemon


@pytest_asyncio.fixture
async def store(kubo: Kubo) -> AsyncIterator[KuboStore]:
    for cid in list_pins(kubo):
        kubo.call("pin/rm", arg=cid)
    async with open_kubo_store(kubo.multiaddr) as opened:
        yield opened


def list_pins(kubo: Kubo) -> dict[str, str]:
    """Return the name of each direct or recursive pin."""
    pins = kubo.call("pin/ls", names="true").json().get("Keys", {})
    return {cid: pin["Name"] for cid, pin in pins.items() if pin["Type"] != "indirect"}


async def put(store: RootStore, *blocks: bytes) -> list[str]:
    await store.put_many([(raw_cid(data), data) for data in blocks])
    return [raw_cid(data) for data in blocks]


async def test_batch_has_one_pin_and_is_read_without_per_block_requests(kubo: Kubo, store: KuboStore) -> None:
    blocks = {raw_cid(b"x" * size): b"x" * size for size in range(MAX_READ_BLOCKS)} | {**LARGE_FILE.blocks}
    await store.put_many(blocks.items())
    kubo.call("repo/gc")
    assert len(list_pins(kubo)) == 1
    assert kubo.call("cat", arg=LARGE_FILE.root).content == bytes(LEAF_BYTES + 1)
    kubo.call("diag/cmds/clear")
    assert await store.get_many(blocks) == blocks
    assert "block/get" not in kubo.call("diag/cmds").text


async def test_live_blocks_of_damaged_batch_stay_pinned(kubo: Kubo, store: KuboStore) -> None:
    live, lost, repaired, dead = await put(store, b"live", b"lost", b"repaired", b"dead")
    kubo.block_file(lost).unlink()
    kubo.block_file(repaired).write_bytes(b"corrupt")
    assert await store.get_many([live, repaired]) == {live: b"live"}
    await put(store, b"repaired")
    assert await store.sweep({live, lost, repaired}, min_age_s=0) == (1, 4)
    assert not kubo.block_file(dead).exists()
    kubo.call("repo/gc")
    assert await store.get_many([live, lost, repaired]) == {live: b"live", repaired: b"repaired"}


async def test_collection_keeps_the_blocks_of_another_swarm(kubo: Kubo, store: KuboStore, tmp_path: Path) -> None:
    async with (
        running_api(tmp_path / "one", ipfs=kubo.multiaddr) as one,
        running_api(tmp_path / "two", ipfs=kubo.multiaddr) as two,
    ):
        kept = await put(one.server.store, b"first swarm", b"both swarms")
        deleted = await put(two.server.store, b"second swarm", b"both swarms")
        await two.server.store.sweep((), min_age_s=0)
    kubo.call("repo/gc")
    assert set(await store.get_many([*kept, *deleted])) == set(kept)


async def test_sweep_removes_redundant_pins(kubo: Kubo, store: KuboStore) -> None:
    (cid,) = await put(store, b"recrawled")
    assert await store.missing([(cid, None)]) == []
    assert await store.sweep({cid}, min_age_s=0) == (0, 0)
    assert len(list_pins(kubo)) == 1


async def test_direct_pins_of_older_releases_are_kept_until_unreferenced(kubo: Kubo, store: KuboStore) -> None:
    name = "task-swarm/1700000000.000000"
    live, reused, dead = cids = [kubo.call("block/put", data).json()["Key"] for data in (b"1", b"22", b"333")]
    for cid in cids:
        kubo.call("pin/add", arg=cid, recursive="false", name=name)
    assert await store.missing([(reused, 2)]) == []
    assert await store.sweep({live}) == (1, 3)
    kubo.call("repo/gc")
    assert list_pins(kubo)[live] == name
    assert await store.get_many([live, reused, dead]) == {live: b"1", reused: b"22"}


async def test_other_applications_keep_their_pins_and_blocks(kubo: Kubo, store: KuboStore) -> None:
    shared, unpinned = (kubo.call("block/put", data).json()["Key"] for data in (b"shared", b"unpinned"))
    kubo.call("pin/add", arg=shared, recursive="false", name="other")
    kubo.call("add", bytes(LEAF_BYTES + 1))
    await store.put_many([(shared, b"shared"), *LARGE_FILE.blocks.items()])
    assert await store.sweep((), min_age_s=0) == (0, 0)
    assert list_pins(kubo) == {shared: "other", LARGE_FILE.root: ""}
    assert await store.missing([(cid, None) for cid in (shared, unpinned, LARGE_FILE.root)]) == []


async def test_blocks_stored_by_another_root_during_sweep_are_kept(kubo: Kubo, store: KuboStore) -> None:
    loop = asyncio.get_running_loop()
    await store.put_many(LARGE_FILE.blocks.items())

    class NothingLive(Container[str]):
        def __contains__(self, cid: object) -> bool:
            if cid == LARGE_FILE.root:
                asyncio.run_coroutine_threadsafe(other.put_many(LARGE_FILE.blocks.items()), loop).result()
            return False

    async with open_kubo_store(kubo.multiaddr) as other:
        assert await store.sweep(NothingLive(), min_age_s=0) == (0, 0)
    kubo.call("repo/gc")
    assert await store.get_many(LARGE_FILE.blocks) == LARGE_FILE.blocks


async def test_concurrent_sweeps_keep_live_blocks(kubo: Kubo, store: KuboStore) -> None:
    batches = [await put(store, b"live %d" % number, b"dead %d" % number) for number in range(4)]
    live = {cid for cid, _ in batches}
    await asyncio.gather(*(store.sweep(live, min_age_s=0) for _ in range(3)))
    kubo.call("repo/gc")
    assert (await store.get_many([cid for batch in batches for cid in batch])).keys() == live


async def test_slow_deletion_is_left_to_kubo_with_warning(kubo: Kubo, store: KuboStore) -> None:
    cids = await put(store, b"first", b"second")
    async with aiohttp.ClientSession() as session:
        client = KuboClient(session, kubo.url, address=kubo.multiaddr)
        with capture_logs() as logs:
            assert await sweep_pins(client, (), put_before=math.inf, remove_timeout_s=0) == (2, 11)
    assert [entry["event"] for entry in logs] == ["kubo_gc_needed"]
    kubo.call("repo/gc")
    assert await store.get_many(cids) == {}
