"""Tests of the pack store in a directory and on a real S3 server."""

from __future__ import annotations

import asyncio
import json
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from random import Random
from typing import Any

import pytest
from botocore.client import BaseClient
from botocore.errorfactory import ClientExceptionsFactory

from harness.api import running_api
from harness.preloaded import run
from harness.scene import Scene
from harness.services.seaweedfs import BUCKET, aws_environment, running_seaweedfs
from harness.sites import open_site, reply
from harness.two_roots import second_root
from rendezvous.directory import open_directory
from rendezvous.ledger.backup import back_up, restore
from rendezvous.ledger.db.engine import open_engine
from rendezvous.ledger.db.migrate import migrate
from rendezvous.ledger.db.postgres import BEGIN_STATEMENTS
from rendezvous.store.bucket import Bucket, BucketUnreachable
from rendezvous.store.ledger_index import open_index_database
from rendezvous.store.s3 import open_s3_store
from swarm.errors import ConfigurationError, SwarmError
from swarm.ipfs.blocks import INDEX_FILE, BlockStore, FileStore
from swarm.ipfs.cid import raw_cid
from swarm.ipfs.index_file import IndexFile
from swarm.ipfs.pack_index import PackIndex
from swarm.ipfs.pack_store import ABANDONED_AFTER_S
from swarm.ipfs.packs import PackDirectory, Packs, Span
from tests.acceptance.proxy import Proxy, Verdict
from tests.rendezvous.store.test_cleanup import delete, run_job, wait_for

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("seaweedfs")]

#: Opens a store on the test's index, with its own connections, as another process would.
Connect = Callable[..., FileStore]


@pytest.fixture(scope="module")
def s3_port(tmp_path_factory: pytest.TempPathFactory, needs_s3: None) -> Iterator[int]:
    with running_seaweedfs(tmp_path_factory.mktemp("s3")) as port:
        yield port


@pytest.fixture
def url(s3_port: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    for name, value in aws_environment(s3_port).items():
        monkeypatch.setenv(name, value)
    return f"s3://{BUCKET}/{tmp_path.name}"


@pytest.fixture(params=["directory", pytest.param("s3", marks=[pytest.mark.s3, pytest.mark.postgres])])
def packs(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Packs]:
    if request.param == "directory":
        BlockStore(tmp_path, max_bytes=None).close()
        yield PackDirectory(tmp_path, sync=False)
    else:
        with closing(Bucket(request.getfixturevalue("url"))) as bucket:
            yield bucket


@pytest.fixture
def connect(packs: Packs, request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Connect]:
    ledger = request.getfixturevalue("postgres_database") if isinstance(packs, Bucket) else None

    def connect(through: Any = None, **options: Any) -> FileStore:
        database = open_index_database(ledger)[0] if ledger else IndexFile(tmp_path / INDEX_FILE, sync=False)
        own_packs = through or (packs if ledger else PackDirectory(tmp_path, sync=False))
        return stack.enter_context(closing(FileStore(own_packs, PackIndex(database), **options)))

    with ExitStack() as stack:
        yield connect


class Intercepted:
    """``Packs`` with some methods replaced."""

    def __init__(self, packs: Packs, **methods: Any) -> None:
        vars(self).update(methods, packs=packs)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.packs, name)


def put(store: FileStore, *seeds: int) -> dict[str, bytes]:
    blocks = {raw_cid(data): data for data in (Random(seed).randbytes(1000) for seed in seeds)}
    store.put_many(blocks.items())
    return blocks


def test_reader_follows_blocks_that_compaction_merges(packs: Packs, connect: Connect) -> None:
    store = connect()
    kept = put(store, 1, 2)
    put(store, 3)
    kept |= put(store, 4)
    reads = []

    def collect_then_read(spans: list[Span]) -> Any:
        store.collect(kept, min_age_s=0)
        reads.append(spans)
        return packs.read(spans)

    assert connect(Intercepted(packs, read=collect_then_read)).get_many(kept) == kept
    assert len(reads[-1]) == 1  # adjacent blocks share a request
    assert [size_bytes // 1000 for _, size_bytes in packs.scan()] == [3]
    assert store.compact() == 0


def test_a_missing_object_is_recognised_by_its_code(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def create_classes(client: BaseClient) -> object:
        """Return new classes each time, as botocore may do in threads whose first requests fail together."""
        return ClientExceptionsFactory().create_client_exceptions(client.meta.service_model)

    monkeypatch.setattr(BaseClient, "exceptions", property(create_classes))

    with closing(Bucket(url)) as bucket:
        assert bucket.get_object("missing") is None


def test_concurrent_writers_and_compactions_lose_nothing(packs: Packs, connect: Connect) -> None:
    def work(store: FileStore, first: int) -> dict[str, bytes]:
        kept: dict[str, bytes] = {}
        for seed in range(first, first + 8, 2):
            kept |= put(store, 0, seed, seed + 1)
            store.delete(kept.popitem()[0])
            store.compact()
            assert store.get_many(kept) == kept
        return kept

    with ThreadPoolExecutor() as pool:
        results = list(pool.map(work, [connect() for _ in range(3)], (100, 200, 300)))
    store = connect()
    assert [store.get_many(kept) for kept in results] == results
    store.collect([], min_age_s=0)
    assert list(packs.scan()) == []


def test_missing_pack_is_indexed_again_when_it_returns(packs: Packs, connect: Connect) -> None:
    store = connect()
    blocks = put(store, 1, 2)
    ((pack, size_bytes),) = packs.scan()
    (content,) = packs.read([Span(pack, 0, size_bytes)])
    packs.delete(pack)
    assert store.get_many(blocks) == store.sizes(blocks) == {}
    packs.write(pack, 0, content)
    store.compact()
    assert store.get_many(blocks) == blocks


@pytest.mark.parametrize("packs", ["s3"], indirect=True)
def test_stalled_write_fails_if_its_pack_was_collected(packs: Packs, connect: Connect) -> None:
    def write_and_stall(*arguments: Any) -> None:
        packs.write(*arguments)
        in_flight = list(packs.scan())
        connect().collect([], min_age_s=0)
        assert list(packs.scan()) == in_flight
        later = connect(clock=lambda: time.time() + 2 * ABANDONED_AFTER_S)
        later.compact()
        later.collect([], min_age_s=0)

    with pytest.raises(SwarmError, match="foreign key"):
        put(connect(Intercepted(packs, write=write_and_stall)), 1)
    assert list(packs.scan()) == list(connect().cids()) == []


@pytest.mark.parametrize("packs", ["s3"], indirect=True)
def test_restored_index_finds_compacted_blocks(postgres_database: str, connect: Connect, tmp_path: Path) -> None:
    store, engine = connect(), open_engine(postgres_database)
    with engine.begin() as connection:
        connection.exec_driver_sql(BEGIN_STATEMENTS[1])  # the store does not need the ledger's write lock
        blocks = put(store, 1) | put(store, 2)
    back_up(engine, tmp_path / "backup")
    store.compact()
    restore(engine, tmp_path / "backup")
    engine.dispose()
    assert store.get_many(blocks) == blocks


async def store_block(url: str, ledger: str) -> None:
    async with open_s3_store(url, ledger) as store:
        await store.put(raw_cid(b"block"), b"block")
        assert await store.get(raw_cid(b"block")) == b"block"


def test_configuration_errors_name_the_cause(
    url: str, postgres_database: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def get_error(url: str, ledger: str = postgres_database) -> str:
        with pytest.raises((ConfigurationError, BucketUnreachable)) as exc_info:
            asyncio.run(store_block(url, ledger))
        return f"{exc_info.value} {exc_info.value.hint}"

    sqlite = str(tmp_path / "ledger.sqlite")
    migrate(engine := open_engine(sqlite))
    engine.dispose()
    asyncio.run(store_block(url, sqlite))
    assert "another ledger" in get_error(url)
    assert f"were stored in {url}," in get_error(f"{url}-mistyped", sqlite)
    assert "create the bucket" in get_error("s3://absent")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "wrong")
    assert "AWS_SECRET_ACCESS_KEY" in get_error(url)
    monkeypatch.setitem(sys.modules, "boto3", None)
    assert "pip install boto3" in get_error(url)


@pytest.mark.asyncio
async def test_outage_is_reported_and_loses_nothing(
    url: str, s3_port: int, postgres_database: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    cid, verdict = raw_cid(b"block"), Verdict.FORWARD
    with Proxy(("127.0.0.1", s3_port), on_upstream=lambda _: verdict) as proxy:
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{proxy.port}")
        async with open_s3_store(url, postgres_database) as store:
            await store.put(cid, b"block")
            verdict = Verdict.CUT
            errors = await asyncio.gather(store.get(cid), store.put(raw_cid(b"new"), b"new"), return_exceptions=True)
            assert [type(error) for error in errors] == [BucketUnreachable] * 2
            assert url in await store.unreachable_reason()
            verdict = Verdict.FORWARD
            assert await store.get_many([cid, raw_cid(b"new")]) == {cid: b"block"}
            assert await store.unreachable_reason() is None


@pytest.mark.asyncio
async def test_deleting_a_job_frees_its_space_in_the_bucket(
    url: str, postgres_database: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("rendezvous.store.cleanup.CLUSTER_CLOCK_MARGIN_S", 0.0)
    monkeypatch.setattr("rendezvous.store.cleanup.POLL_S", 0.05)
    unique, shared = Random(1).randbytes(100_000), b"shared"
    async with running_api(tmp_path, ledger=postgres_database, store=url, host_rate=0) as api:
        job = await run_job(api, unique, shared)
        await run_job(api, shared)
        assert (await delete(api, job)).status == 200
        await wait_for(lambda: not api.server.ledger.reader.list_deleted_jobs())
        assert await api.server.store.get_many([raw_cid(unique), raw_cid(shared)]) == {raw_cid(shared): shared}
    with closing(Bucket(url)) as bucket:
        assert sum(size_bytes for _, size_bytes in bucket.scan()) < 1000


@pytest.mark.slow
def test_two_roots_crawl_into_one_bucket(url: str, postgres_database: str, tmp_path: Path) -> None:
    links = "".join(f'<a href="/{number}">page</a>' for number in range(20))
    pages = {
        path: reply(f"<h1>{path}</h1>{links}".encode(), headers={"Content-Type": "text/html"})
        for path in ("/", *(f"/{number}" for number in range(20)))
    }
    options = ("--ledger", postgres_database, "--host-rate", "0", "--allow-private", "on", "--p2p", "off")
    with open_directory(tmp_path / "one-data") as data, closing(BlockStore(data.blocks, max_bytes=None)) as local:
        earlier = put(local, 1)
    with Scene(tmp_path) as scene, open_site(pages) as site:
        one = scene.root(*options, "--store", url, name="one")
        two = second_root(scene, one, *options, "--store", url)
        for root, name in ((one, "alice"), (two, "bob")):
            scene.worker(root, "--allow-private", "on", "--slots", "1", name=name)
        rows = scene.swarm("crawl", f"{site.url}/", "-e", "title=h1::text").splitlines()
        assert sorted(json.loads(row)["title"] for row in rows) == sorted(pages)

        collect = ("swarm-root", "gc", "--data", str(two.data), "--ledger", postgres_database)
        assert f"use --store {url}" in run(*collect).stderr
        run(*collect, "--store", url).check_returncode()
        for root in (one, two):
            assert not (root.data / "blocks").exists()
            for cid in (*earlier, raw_cid(f"<h1>/7</h1>{links}".encode())):
                assert root.api.call("GET", f"/v1/content/{cid}").status == 200
