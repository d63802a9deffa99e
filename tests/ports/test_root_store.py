"""Contract tests for ``RootStore``, run against a directory and a real Kubo."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Callable, Collection, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import attrs
import pytest
import pytest_asyncio

from harness.free_port import free_port
from harness.services.kubo import Kubo, running_kubo
from harness.sites import open_site, reply
from rendezvous.store import open_store
from rendezvous.store.directory import DirectoryStore
from rendezvous.store.kubo import open_kubo_store
from rendezvous.store.port import RootStore
from swarm.errors import ConfigurationError, ContentMismatch, IpfsUnreachable, MalformedInput, StoreFull
from swarm.ipfs.blocks import BlockStore
from swarm.ipfs.cid import LEAF_BYTES, MAX_BLOCK_BYTES, build, dag_pb_cid, raw_cid
from swarm.ipfs.frames import compress
from tests.packs import corrupt_block

pytestmark = pytest.mark.asyncio

INLINE = b'{"kind":"noop"}'


class Clock:
    now = 1_700_000_000.0

    def __call__(self) -> float:
        return self.now


async def ledger(cids: Collection[str]) -> dict[str, bytes]:
    """Look up the only inline manifest."""
    return {raw_cid(INLINE): INLINE} if raw_cid(INLINE) in cids else {}


@attrs.frozen(kw_only=True)
class Backend:
    """A store, with callbacks that delete or corrupt its blocks directly."""

    store: RootStore
    clock: Clock
    lose: Callable[[str], object]
    corrupt: Callable[[str], None]


@pytest.fixture(scope="module")
def kubo(tmp_path_factory: pytest.TempPathFactory, needs_kubo: None) -> Iterator[Kubo]:
    with running_kubo(tmp_path_factory.mktemp("kubo")) as daemon:
        yield daemon


@pytest_asyncio.fixture(params=["directory", pytest.param("kubo", marks=pytest.mark.kubo)])
async def backend(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Backend]:
    clock = Clock()
    if request.param == "directory":
        blocks = BlockStore(tmp_path, max_bytes=None, clock=clock)
        corrupt = partial(corrupt_block, tmp_path)
        yield Backend(store=DirectoryStore(blocks, inline=ledger), clock=clock, lose=blocks.delete, corrupt=corrupt)
        return
    daemon: Kubo = request.getfixturevalue("kubo")

    def lose(cid: str) -> None:
        daemon.block_file(cid).unlink()

    def corrupt_in_kubo(cid: str) -> None:
        daemon.block_file(cid).write_bytes(b"rotten")

    async with open_kubo_store(daemon.multiaddr, inline=ledger, clock=clock) as store:
        yield Backend(store=store, clock=clock, lose=lose, corrupt=corrupt_in_kubo)
        await store.sweep([], min_age_s=-1)


@pytest.fixture
def store(backend: Backend) -> RootStore:
    return backend.store


async def put(store: RootStore, data: bytes) -> str:
    dag = build(data)
    await store.put_many(dag.blocks.items())
    return dag.root


async def absent(store: RootStore, *cids: str) -> list[str]:
    """Return the missing blocks without refreshing any timestamps."""
    found = await store.get_many(cids)
    return [cid for cid in cids if cid not in found]


async def test_put_then_get(store: RootStore) -> None:
    data = os.urandom(100)
    cid = await put(store, data)
    assert cid == raw_cid(data)
    assert await store.get(cid) == data
    assert await store.missing([(cid, None)]) == []
    assert await store.read(cid, 100) == data


async def test_unknown_block_is_reported_missing(store: RootStore) -> None:
    for cid in (raw_cid(b"never put"), dag_pb_cid(b"never put")):
        assert await store.get(cid) is None
        assert await store.missing([(cid, None)]) == [cid]
        assert await store.read(cid, 100) is None
        assert not await store.delete(cid)


async def test_duplicate_and_empty_blocks_are_accepted(store: RootStore) -> None:
    for data in (b"twice", b"twice", b""):
        assert await store.get(await put(store, data)) == data


async def test_multi_block_file_round_trips(store: RootStore) -> None:
    data = os.urandom(2 * LEAF_BYTES + 17)
    cid = await put(store, data)
    assert await store.missing([(cid, None)]) == []
    assert await store.read(cid, len(data)) == data
    assert await absent(store, *build(data).blocks) == []
    with pytest.raises(MalformedInput):
        await store.read(cid, len(data) - 1)


async def test_missing_leaf_is_reported_instead_of_truncating(backend: Backend) -> None:
    data = os.urandom(2 * LEAF_BYTES)
    cid = await put(backend.store, data)
    leaf = raw_cid(data[LEAF_BYTES:])
    backend.lose(leaf)
    assert await backend.store.missing([(cid, None)]) == [leaf]
    assert await backend.store.read(cid, len(data)) is None


async def test_corrupt_block_is_missing_and_can_be_replaced(backend: Backend) -> None:
    data = os.urandom(100)
    cid = await put(backend.store, data)
    backend.corrupt(cid)
    assert await backend.store.get(cid) is None
    await put(backend.store, data)
    assert await backend.store.get(cid) == data


async def test_inline_manifest_is_served_from_ledger(store: RootStore) -> None:
    cid = raw_cid(INLINE)
    assert await store.get(cid) == INLINE
    assert await store.missing([(cid, None)]) == []
    assert await store.read(cid, 100) == INLINE
    with pytest.raises(MalformedInput):
        await store.read(cid, len(INLINE) - 1)


async def test_cid_mismatch_is_rejected(store: RootStore) -> None:
    with pytest.raises(ContentMismatch):
        await store.put_many([(raw_cid(b"asked"), b"given")])


async def test_frames_are_verified_and_stored(store: RootStore) -> None:
    cid = raw_cid(b"framed")
    with pytest.raises(ContentMismatch):
        await store.put_frames([(cid, compress(b"other"))])
    assert await store.put_frames([(cid, compress(b"framed"))]) == {cid: 6}
    assert await store.get(cid) == b"framed"


async def test_block_size_limit(store: RootStore) -> None:
    longest = os.urandom(MAX_BLOCK_BYTES)
    await store.put_many([(raw_cid(longest), longest)])
    assert await store.get(raw_cid(longest)) == longest
    with pytest.raises(MalformedInput):
        await store.put_many([(raw_cid(longest + b"x"), longest + b"x")])


@pytest.mark.parametrize("name", ["", "../../etc/passwd", "bafy&arg=x"])
async def test_invalid_cid_is_rejected(store: RootStore, name: str) -> None:
    for call in (store.get, store.delete):
        with pytest.raises(MalformedInput):
            await call(name)
    with pytest.raises(MalformedInput):
        await store.missing([(name, None)])
    with pytest.raises(MalformedInput):
        await store.put_many([(name, b"x")])


async def test_store_reports_capacity(store: RootStore) -> None:
    capacity = await store.capacity()
    assert capacity is not None
    assert 0 < capacity.free_bytes <= capacity.size_bytes


async def test_delete_removes_block(store: RootStore) -> None:
    cid = await put(store, os.urandom(100))
    assert await store.delete(cid)
    assert not await store.delete(cid)


async def test_sweep_keeps_referenced_and_recent_blocks(backend: Backend) -> None:
    store = backend.store
    referenced = os.urandom(2 * LEAF_BYTES)
    await put(store, referenced)
    old, again = await put(store, b"old"), await put(store, b"old, put again")
    backend.clock.now += 7200
    await put(store, b"old, put again")
    fresh = await put(store, b"fresh")
    assert await store.sweep({*build(referenced).blocks, raw_cid(INLINE), raw_cid(b"absent")}) == (1, 3)
    assert await absent(store, *build(referenced).blocks, again, fresh, old) == [old]
    assert await store.sweep(build(referenced).blocks, min_age_s=0) == (2, 19)


async def test_recent_block_is_missing_after_removal(store: RootStore) -> None:
    deleted, collected = await put(store, b"deleted"), await put(store, b"collected")
    assert await store.missing([(deleted, 7), (collected, 9)]) == []
    with pytest.raises(ContentMismatch):
        await store.missing([(deleted, 8)])
    assert await store.delete(deleted)
    assert await store.missing([(deleted, 7), (collected, 9)]) == [deleted]
    assert await store.sweep([], min_age_s=-1) == (1, 9)
    assert await store.missing([(collected, 9)]) == [collected]


async def test_sweep_keeps_recently_checked_file(backend: Backend) -> None:
    """An old upload whose task has just completed is not yet in the collector's ledger snapshot."""
    data = os.urandom(2 * LEAF_BYTES)
    cid = await put(backend.store, data)
    backend.clock.now += 7200
    assert await backend.store.missing([(cid, None)]) == []
    assert await backend.store.sweep([]) == (0, 0)
    assert await backend.store.read(cid, len(data)) == data


# ── backend-specific behaviour ────────────────────────────────────────────────────────────────────────────────────


async def test_full_directory_raises_store_full(tmp_path: Path) -> None:
    async with open_store(tmp_path, max_bytes=10) as store:
        with pytest.raises(StoreFull):
            await put(store, bytes(11))


async def test_peer_ids_returns_kubo_peer_id(kubo: Kubo, tmp_path: Path) -> None:
    async with open_store(tmp_path, ipfs=kubo.multiaddr) as store:
        assert await store.peer_ids() == (kubo.command("id", "-f", "<id>").strip(),)
    async with open_store(tmp_path) as store:
        assert await store.peer_ids() == ()


async def test_blocks_survive_kubo_gc(kubo: Kubo, tmp_path: Path) -> None:
    data = os.urandom(2 * LEAF_BYTES)
    dag = build(data)
    async with open_store(tmp_path, ipfs=kubo.multiaddr) as store:
        await store.put_many([(dag.root, dag.blocks[dag.root])])  # the root first: its children aren't there yet
        kubo.command("repo", "gc")
        await put(store, data)
        kubo.command("repo", "gc")
        assert await store.read(dag.root, len(data)) == data
        await store.sweep([], min_age_s=0)


@pytest.mark.kubo
async def test_store_recovers_after_kubo_outage(tmp_path: Path) -> None:
    with running_kubo(
        tmp_path / "kubo", configuration={"Addresses.API": f'"/ip4/127.0.0.1/tcp/{free_port()}"'}
    ) as node:
        async with open_store(tmp_path, ipfs=node.multiaddr) as store:
            cid = await put(store, b"kept")
            node.stop()
            for call in (store.get, store.delete):
                with pytest.raises(IpfsUnreachable):
                    await call(cid)
            with pytest.raises(IpfsUnreachable):
                await store.missing([(cid, None)])
            with pytest.raises(IpfsUnreachable):
                await put(store, b"more")
            with pytest.raises(IpfsUnreachable):
                async with open_store(tmp_path, ipfs=node.multiaddr):
                    pass
            node.start()
            assert await store.get(cid) == b"kept"


async def test_invalid_settings_are_rejected(tmp_path: Path) -> None:
    invalid_options: tuple[dict[str, Any], ...] = (
        {"ipfs": "http://127.0.0.1:5001"},
        {"ipfs": "/ip4/127.0.0.1/udp/5001"},
        {"ipfs": "/ip4/127.0.0.1/tcp/5001", "max_bytes": 10},
    )
    for options in invalid_options:
        with pytest.raises(ConfigurationError) as exc_info:
            async with open_store(tmp_path, **options):
                pass
        assert exc_info.value.hint


async def test_batched_blocks_are_readable_individually(backend: Backend) -> None:
    store = backend.store
    blocks = {raw_cid(data): data for data in (b"", b"together", os.urandom(30_000), os.urandom(LEAF_BYTES))}
    await store.put_many(blocks.items())
    assert await store.get_many([*blocks, raw_cid(b"never put"), raw_cid(INLINE)]) == {
        **blocks,
        raw_cid(INLINE): INLINE,
    }
    declared = [(cid, len(data)) for cid, data in blocks.items()]
    assert await store.missing([*declared, (raw_cid(b"never put"), 9)]) == [raw_cid(b"never put")]
    with pytest.raises(ContentMismatch):
        await store.missing([*declared, (raw_cid(b"together"), 9)])
    assert [await store.get(cid) for cid in blocks] == [*blocks.values()]
    with pytest.raises(ContentMismatch):
        await store.put_many([(raw_cid(b"asked"), b"given")])


async def test_sweep_keeps_recently_checked_blocks_of_batch(backend: Backend) -> None:
    blocks = {raw_cid(data): data for data in (b"old", b"relied on", b"on this, too")}
    await backend.store.put_many(blocks.items())
    backend.clock.now += 7200
    assert await backend.store.missing([(raw_cid(b"relied on"), 9), (raw_cid(b"on this, too"), 12)]) == []
    assert await backend.store.sweep([]) == (1, 3)
    assert await absent(backend.store, *blocks) == [raw_cid(b"old")]


async def test_other_json_server_is_not_taken_for_kubo() -> None:
    with open_site({"/api/v0/version?offline=true": reply(b'{"jsonrpc": "2.0"}')}) as site:
        with pytest.raises(IpfsUnreachable, match="cannot use Kubo: another kind of server") as caught:
            async with open_kubo_store(f"/ip4/127.0.0.1/tcp/{site.port}"):
                pass
        assert "--ipfs" in str(caught.value.hint)


async def test_kubo_store_opens_if_a_proxy_blocks_id() -> None:
    with open_site({"/api/v0/version?offline=true": reply(b'{"Version": "0.38.0"}')}) as site:
        async with open_kubo_store(f"/ip4/127.0.0.1/tcp/{site.port}") as store:
            assert await store.peer_ids() == ()
