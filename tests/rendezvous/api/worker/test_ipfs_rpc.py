"""Tests for the authenticated IPFS RPC: uploads, ``ipfshttpclient`` compatibility and invalid requests."""

from __future__ import annotations

import asyncio
import io
import os
import tracemalloc
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any, TypeVar

import aiohttp
import attrs
import ipfshttpclient
import pytest
import pytest_asyncio
from aiohttp import web
from aiohttp.test_utils import TestServer
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from harness.patience import TEST_TIMEOUT_S
from harness.services.kubo import read_block, read_file
from rendezvous.api.worker import ipfs_rpc
from rendezvous.api.worker.ipfs_rpc import MAX_ADD_BYTES, add_ipfs_routes
from rendezvous.store.directory import DirectoryStore
from rendezvous.store.port import RootStore
from swarm.errors import ConfigurationError, ContentMismatch, IpfsUnreachable, MalformedInput
from swarm.ipfs.blocks import BlockStore
from swarm.ipfs.car import CAR_TYPE, encode_car
from swarm.ipfs.cid import LEAF_BYTES, MAX_BLOCK_BYTES, build, dag_pb_cid, raw_cid
from swarm.ipfs.kubo import IpfsUploader
from tests.packs import corrupt_block

T = TypeVar("T")
KEY = "swk_alice"

#: Unpatched ipfshttpclient emits this warning. ``swarm.ipfs.kubo`` avoids it.
ignore_strict_warning = pytest.mark.filterwarnings("ignore:The 'strict' parameter:FutureWarning")


async def is_worker(request: web.Request) -> bool:
    return request.headers.get("Authorization") == f"Bearer {KEY}"


@attrs.define
class Rpc:
    """The RPC endpoints, served on a real port."""

    store: RootStore
    blocks: BlockStore
    port: int
    session: aiohttp.ClientSession

    @property
    def multiaddr(self) -> str:
        return f"/ip4/127.0.0.1/tcp/{self.port}/http"

    async def post(self, command: str, data: Any = None, **options: str) -> tuple[int, Any]:
        headers = {"Authorization": f"Bearer {KEY}"}
        url = f"http://127.0.0.1:{self.port}/api/v0/{command}"
        async with self.session.post(url, params=options, data=data, headers=headers) as response:
            if response.content_type == "application/json":
                return response.status, await response.json()
            return response.status, await response.read()

    async def with_client(self, work: Callable[[ipfshttpclient.Client], T]) -> T:
        """Run a blocking ``ipfshttpclient`` call in a thread."""

        def run() -> T:
            headers = {"Authorization": f"Bearer {KEY}"}
            with ipfshttpclient.Client(self.multiaddr, headers=headers, timeout=TEST_TIMEOUT_S) as client:
                return work(client)

        return await asyncio.to_thread(run)

    async def with_uploader(self, work: Callable[[IpfsUploader], T], *, api_key: str | None = KEY) -> T:
        def run() -> T:
            with IpfsUploader(self.multiaddr, api_key=api_key, timeout_s=TEST_TIMEOUT_S) as uploader:
                return work(uploader)

        return await asyncio.to_thread(run)


@pytest_asyncio.fixture
async def rpc(tmp_path: Path) -> AsyncIterator[Rpc]:
    blocks = BlockStore(tmp_path, max_bytes=None)
    store = DirectoryStore(blocks)
    app = web.Application()
    add_ipfs_routes(app, store, authenticate=is_worker, identity=lambda: ("12D3KooWRoot", ["/ip4/127.0.0.1/tcp/4001"]))
    async with TestServer(app) as server, aiohttp.ClientSession() as session:
        assert server.port is not None
        yield Rpc(store, blocks, server.port, session)


def files(*contents: bytes, name: str = "file") -> aiohttp.FormData:
    form = aiohttp.FormData()
    for content in contents:
        form.add_field(name, io.BytesIO(content), filename="name.bin", content_type="application/octet-stream")
    return form


# ── a worker's uploads ────────────────────────────────────────────────────────────────────────────────────────────


@pytest.mark.parametrize("size_bytes", [0, 1, LEAF_BYTES, 2 * LEAF_BYTES + 3])
async def test_uploaded_content_can_be_read(rpc: Rpc, size_bytes: int) -> None:
    data = os.urandom(size_bytes)
    dag = build(data)
    await rpc.with_uploader(lambda uploader: uploader.put_blocks(dag.blocks.items()))
    assert await rpc.store.missing([(dag.root, None)]) == []
    assert await rpc.store.read(dag.root, size_bytes) == data
    assert await asyncio.to_thread(read_file, rpc.multiaddr, dag.root, size_bytes, token=KEY) == data


async def test_content_over_read_limit_is_rejected(rpc: Rpc) -> None:
    dag = build(bytes(2 * LEAF_BYTES))
    await rpc.with_uploader(lambda uploader: uploader.put_blocks(dag.blocks.items()))
    with pytest.raises(MalformedInput):
        await asyncio.to_thread(read_file, rpc.multiaddr, dag.root, 2 * LEAF_BYTES - 1, token=KEY)


async def test_missing_block_is_reported_as_kubo_reports_it(rpc: Rpc) -> None:
    assert await asyncio.to_thread(read_block, rpc.multiaddr, raw_cid(b"absent"), token=KEY) is None


async def test_rpc_requires_worker_key(rpc: Rpc) -> None:
    cid = raw_cid(b"secret")
    await rpc.store.put(cid, b"secret")
    for key in (None, "", "swk_mallory"):
        with pytest.raises(IpfsUnreachable, match="API key"):
            await asyncio.to_thread(read_block, rpc.multiaddr, cid, token=key)
        with pytest.raises(IpfsUnreachable, match="API key"):
            await rpc.with_uploader(lambda uploader: uploader.put_blocks([(raw_cid(b"x"), b"x")]), api_key=key)
    for command in ("add", "cat", "block/get", "block/put", "id", "version"):
        url = f"http://127.0.0.1:{rpc.port}/api/v0/{command}"
        async with rpc.session.post(url, params={"arg": cid}) as response:
            assert response.status == 403
            assert (await response.json())["Type"] == "error"
    assert list(rpc.blocks.cids()) == [cid]


async def test_closed_port_raises_unreachable(unused_tcp_port: int) -> None:
    def put() -> None:
        with IpfsUploader(f"/ip4/127.0.0.1/tcp/{unused_tcp_port}", api_key=None, timeout_s=5) as uploader:
            uploader.put_blocks([(raw_cid(b"x"), b"x")])

    with pytest.raises(IpfsUnreachable):
        await asyncio.to_thread(put)


def test_missing_ca_bundle_raises_unreachable(
    unused_tcp_port: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("REQUESTS_CA_BUNDLE", str(tmp_path / "deleted-bundle"))
    with (
        IpfsUploader(f"/ip4/127.0.0.1/tcp/{unused_tcp_port}/https", api_key=None) as uploader,
        pytest.raises(IpfsUnreachable, match="deleted-bundle"),
    ):
        uploader.put_blocks([(raw_cid(b"x"), b"x")])


@pytest.mark.parametrize(
    "address",
    ["", "http://127.0.0.1:5001", "/ip4/1.2.3/tcp/1", "/dns4/a b/tcp/1", "/ip4/1.2.3.4", "/dns/eu--1.example/tcp/1"],
)
def test_invalid_multiaddr_error_has_hint(address: str) -> None:
    with pytest.raises(ConfigurationError) as exc_info:
        IpfsUploader(address, api_key=None)
    assert exc_info.value.hint


@pytest.mark.parametrize(
    ("status", "body", "error"),
    [
        (200, b'{"Key":"bafkreibm6jg3ux5qumhcn2b3flc3tyu6dmlb4xa7u5bf44yegnrjhc4yeq","Size":1}', ContentMismatch),
        (200, b'{"Key":7}', ContentMismatch),
        (200, b'{"Other":1}', IpfsUnreachable),
        (200, b"[]", IpfsUnreachable),
        (200, b"", IpfsUnreachable),
        (200, b"<html>", IpfsUnreachable),
        (200, b"\xff" * 100, IpfsUnreachable),
        (500, b"", IpfsUnreachable),
        (500, b'{"Message":7,"Type":"error"}', IpfsUnreachable),
        (301, b"", IpfsUnreachable),
    ],
)
async def test_invalid_server_response_raises_swarm_error(status: int, body: bytes, error: type[Exception]) -> None:
    async def nonsense(request: web.Request) -> web.Response:
        await request.read()
        return web.Response(status=status, body=body, content_type="application/json")

    app = web.Application()
    app.router.add_post("/{path:.*}", nonsense)
    async with TestServer(app) as server:

        def put() -> None:
            with IpfsUploader(f"/ip4/127.0.0.1/tcp/{server.port}", api_key=None, timeout_s=5) as uploader:
                uploader.put_blocks([(raw_cid(b"x"), b"x")])

        with pytest.raises(error):
            await asyncio.to_thread(put)


# ── clients of Kubo ───────────────────────────────────────────────────────────────────────────────────────────────


@ignore_strict_warning
async def test_ipfshttpclient_adds_and_reads_back(rpc: Rpc) -> None:
    for data in (b"", b"hello", os.urandom(2 * LEAF_BYTES + 3)):
        cid = await rpc.with_client(lambda client, data=data: client.add_bytes(data))  # type: ignore[misc]
        assert cid == build(data).root
        assert await rpc.with_client(lambda client, cid=cid: client.cat(cid)) == data  # type: ignore[misc]
        added = await rpc.with_client(lambda client, data=data: client.add(io.BytesIO(data), cid_version=1))  # type: ignore[misc]
        assert added["Hash"] == cid


@ignore_strict_warning
async def test_ipfshttpclient_connects_and_gets_identity(rpc: Rpc) -> None:
    headers = {"Authorization": f"Bearer {KEY}"}

    def connect() -> dict[str, Any]:
        with ipfshttpclient.connect(rpc.multiaddr, headers=headers) as client:
            return dict(client.id())

    who = await asyncio.to_thread(connect)
    assert who["ID"] == "12D3KooWRoot"
    assert who["Addresses"] == ["/ip4/127.0.0.1/tcp/4001"]


@ignore_strict_warning
async def test_ipfshttpclient_puts_and_gets_blocks(rpc: Rpc) -> None:
    def put(client: ipfshttpclient.Client) -> tuple[str, str]:
        raw = client.block.put(io.BytesIO(b"hello"))
        node = client.block.put(io.BytesIO(b"\x0a\x00"), opts={"cid-codec": "dag-pb", "some-later-option": "x"})
        return raw["Key"], node["Key"]

    raw, node = await rpc.with_client(put)
    assert (raw, node) == (raw_cid(b"hello"), dag_pb_cid(b"\x0a\x00"))
    assert await rpc.with_client(lambda client: client.block.get(raw)) == b"hello"
    assert await rpc.with_client(lambda client: client.block.get(f"/ipfs/{raw}")) == b"hello"


@ignore_strict_warning
async def test_ipfshttpclient_receives_error_messages(rpc: Rpc) -> None:
    for work, message in (
        (lambda client: client.cat(raw_cid(b"absent")), "could not find"),
        (lambda client: client.block.get("zzz"), "not a CID"),
        (lambda client: client.block.put(io.BytesIO(bytes(MAX_BLOCK_BYTES + 1))), "exceeds"),
        (lambda client: client.add_bytes(b"x", opts={"cid-version": "0"}), "CID version"),
        (lambda client: client.add(io.BytesIO(b"x"), trickle=True), "trickle"),
    ):
        with pytest.raises(ipfshttpclient.exceptions.ErrorResponse, match=message):
            await rpc.with_client(work)
    assert list(rpc.blocks.cids()) == []


@pytest.mark.parametrize(
    ("offset", "length"), [(None, 10), (5, None), (5, 10), (LEAF_BYTES - 3, 6), (0, 0), (10**9, 5), (7, 10**15)]
)
async def test_cat_returns_requested_range(rpc: Rpc, offset: int | None, length: int | None) -> None:
    data = os.urandom(2 * LEAF_BYTES)
    dag = build(data)
    for cid, block in dag.blocks.items():
        await rpc.store.put(cid, block)
    options = {name: str(value) for name, value in (("offset", offset), ("length", length)) if value is not None}
    begin = offset or 0
    end = None if length is None else begin + length
    assert await rpc.post("cat", arg=dag.root, **options) == (200, data[begin:end])


async def test_cat_of_incomplete_content_fails(rpc: Rpc) -> None:
    data = os.urandom(3 * LEAF_BYTES)
    dag = build(data)
    for cid, block in dag.blocks.items():
        await rpc.store.put(cid, block)
    await rpc.store.delete(raw_cid(data[LEAF_BYTES : 2 * LEAF_BYTES]))
    status, response = await rpc.post("cat", arg=dag.root)
    assert status == 404
    assert "could not find" in response["Message"]


async def test_cat_aborts_on_corrupt_block(rpc: Rpc, tmp_path: Path) -> None:
    data = os.urandom(3 * LEAF_BYTES)
    dag = build(data)
    for cid, block in dag.blocks.items():
        await rpc.store.put(cid, block)
    corrupt_block(tmp_path, raw_cid(data[LEAF_BYTES : 2 * LEAF_BYTES]))
    with pytest.raises(aiohttp.ClientError):
        await rpc.post("cat", arg=dag.root)


# Invalid requests


@pytest.mark.parametrize(
    ("command", "options", "status"),
    [
        ("cat", {}, 400),
        ("cat", {"arg": "bafy"}, 400),
        ("cat", {"arg": raw_cid(b"x") + "/path"}, 400),
        ("cat", {"arg": raw_cid(b"x"), "offset": "-1"}, 400),
        ("cat", {"arg": raw_cid(b"x"), "length": "ten"}, 400),
        ("cat", {"arg": raw_cid(b"x"), "length": "9" * 30}, 400),
        ("cat", {"arg": raw_cid(b"x")}, 404),
        ("block/get", {}, 400),
        ("block/get", {"arg": "../../etc/passwd"}, 400),
        ("block/get", {"arg": raw_cid(b"x")}, 404),
        ("block/put", {}, 400),
        ("block/put", {"cid-codec": "dag-cbor"}, 400),
        ("block/put", {"mhtype": "sha3-256"}, 400),
        ("add", {}, 400),
        ("add", {"chunker": "size-262144"}, 400),
        ("add", {"wrap-with-directory": "true"}, 400),
        ("pin/ls", {}, 404),
        ("config/show", {}, 404),
        ("shutdown", {}, 404),
    ],
)
async def test_errors_use_kubo_format(rpc: Rpc, command: str, options: dict[str, str], status: int) -> None:
    actual_status, body = await rpc.post(command, **options)
    assert actual_status == status
    if command in ("cat", "block/get", "block/put", "add"):
        assert set(body) == {"Message", "Code", "Type"}
        assert body["Type"] == "error"


async def test_get_method_is_not_allowed(rpc: Rpc) -> None:
    async with rpc.session.get(f"http://127.0.0.1:{rpc.port}/api/v0/version") as response:
        assert response.status == 405


async def test_block_put_returns_one_line_per_block(rpc: Rpc) -> None:
    async with rpc.session.post(
        f"http://127.0.0.1:{rpc.port}/api/v0/block/put",
        data=files(b"one", b"two"),
        headers={"Authorization": f"Bearer {KEY}"},
    ) as response:
        lines = (await response.text()).splitlines()
    assert [raw_cid(b"one") in lines[0], raw_cid(b"two") in lines[1]] == [True, True]
    assert len(lines) == 2


async def test_only_hash_stores_nothing(rpc: Rpc) -> None:
    status, response = await rpc.post("add", files(b"hello"), **{"only-hash": "true"})
    assert (status, response["Hash"], response["Size"]) == (200, raw_cid(b"hello"), "5")
    assert list(rpc.blocks.cids()) == []


@pytest.mark.slow
async def test_maximum_size_upload_uses_little_memory(rpc: Rpc) -> None:
    data = bytes(MAX_ADD_BYTES)

    async def body() -> AsyncIterator[bytes]:
        yield b'--x\r\nContent-Disposition: form-data; name="file"\r\n\r\n'
        for at in range(0, MAX_ADD_BYTES, 65_536):
            yield data[at : at + 65_536]
        yield b"\r\n--x--\r\n"

    headers = {"Authorization": f"Bearer {KEY}", "Content-Type": "multipart/form-data; boundary=x"}
    tracemalloc.start()
    try:
        url = f"http://127.0.0.1:{rpc.port}/api/v0/add"
        async with rpc.session.post(url, data=body(), headers=headers) as response:
            answer = await response.json()
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert answer["Hash"] == build(data).root
    assert peak_bytes < 8 * LEAF_BYTES


async def test_upload_over_size_limit_is_rejected(rpc: Rpc, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ipfs_rpc, "MAX_ADD_BYTES", 1000)
    assert (await rpc.post("add", files(bytes(1000))))[0] == 200
    assert (await rpc.post("add", files(bytes(1001))))[0] == 413
    assert (await rpc.post("add", files(bytes(600), bytes(600))))[0] == 413
    assert (await rpc.post("block/put", files(bytes(600), bytes(600))))[0] == 413


@pytest.mark.parametrize("command", ["add", "block/put"])
async def test_empty_files_count_towards_file_limit(rpc: Rpc, command: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ipfs_rpc, "MAX_FILES", 1)
    assert (await rpc.post(command, files(b"")))[0] == 200
    assert (await rpc.post(command, files(b"", b"")))[0] == 413


async def test_stalled_upload_times_out(rpc: Rpc, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ipfs_rpc, "UPLOAD_TIMEOUT_S", 0.1)
    stalled = asyncio.Event()

    async def body() -> AsyncIterator[bytes]:
        yield b'--x\r\nContent-Disposition: form-data; name="file"\r\n\r\nbeginning'
        await stalled.wait()

    headers = {"Authorization": f"Bearer {KEY}", "Content-Type": "multipart/form-data; boundary=x"}
    url = f"http://127.0.0.1:{rpc.port}/api/v0/add"
    async with asyncio.timeout(TEST_TIMEOUT_S), rpc.session.post(url, data=body(), headers=headers) as response:
        assert response.status == 408
        stalled.set()
    assert list(rpc.blocks.cids()) == []


async def test_full_store_is_reported(tmp_path: Path) -> None:
    blocks = BlockStore(tmp_path, max_bytes=10)
    app = web.Application()
    add_ipfs_routes(app, DirectoryStore(blocks), authenticate=is_worker)
    async with TestServer(app) as server:

        def put() -> None:
            with IpfsUploader(f"/ip4/127.0.0.1/tcp/{server.port}", api_key=KEY, timeout_s=5) as uploader:
                uploader.put_blocks([(raw_cid(bytes(11)), bytes(11))])

        with pytest.raises(IpfsUnreachable, match="no space left"):
            await asyncio.to_thread(put)
    assert list(blocks.cids()) == []


GOOD = b'--x\r\nContent-Disposition: form-data; name="file"; filename="a"\r\n\r\nhello\r\n--x--\r\n'


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::aiohttp.multipart.BadContentDispositionHeader")
@pytest.mark.filterwarnings("ignore::aiohttp.multipart.BadContentDispositionParam")
@settings(
    max_examples=150, deadline=None, suppress_health_check=[HealthCheck.too_slow, HealthCheck.function_scoped_fixture]
)
@given(data=st.data())
async def test_fuzzed_multipart_body_never_causes_server_error(rpc: Rpc, data: st.DataObject) -> None:
    body = bytearray(GOOD)
    for _ in range(data.draw(st.integers(1, 4))):
        at = data.draw(st.integers(0, len(body)))
        end = at + data.draw(st.integers(0, 5))
        body[at:end] = data.draw(
            st.binary(max_size=4) | st.sampled_from([b"\r\n", b"--x", b"\r\n\r\n", b"--x--", b":"])
        )
    boundary = data.draw(st.sampled_from(["x", "y", "", "x" * 71, '"x"', "x; charset=utf-7"]))
    headers = {"Authorization": f"Bearer {KEY}", "Content-Type": f"multipart/form-data; boundary={boundary}"}
    for command in ("add", "block/put"):
        url = f"http://127.0.0.1:{rpc.port}/api/v0/{command}"
        async with rpc.session.post(url, data=bytes(body), headers=headers) as response:
            assert response.status in (200, 400)


# ── many blocks at once ───────────────────────────────────────────────────────────────────────────────────────────


def car(*contents: bytes) -> bytes:
    return b"".join(encode_car((raw_cid(data), data) for data in contents))


async def import_car(rpc: Rpc, body: bytes, *, in_form: bool, content_type: str = CAR_TYPE) -> tuple[int, Any]:
    """Send a CAR as a multipart form or as the raw body."""
    if in_form:
        return await rpc.post("dag/import", files(body))
    headers = {"Authorization": f"Bearer {KEY}", "Content-Type": content_type}
    url = f"http://127.0.0.1:{rpc.port}/api/v0/dag/import"
    async with rpc.session.post(url, data=io.BytesIO(body), headers=headers) as response:
        return response.status, await response.json()


@pytest.mark.parametrize("in_form", [True, False], ids=["form", "body"])
async def test_car_blocks_are_stored_by_cid(rpc: Rpc, in_form: bool) -> None:
    contents = [b"", b"one", os.urandom(30_000), os.urandom(MAX_BLOCK_BYTES)]
    status, response = await import_car(rpc, car(*contents), in_form=in_form)
    assert (status, response) == (200, {"Stats": {"BlockCount": 4, "BlockBytesCount": sum(map(len, contents))}})
    for content in contents:
        assert await rpc.post("block/get", arg=raw_cid(content)) == (200, content)


@pytest.mark.parametrize(
    ("body", "message"),
    [
        (b"", "truncated"),
        (car(b"block")[:-1], "truncated"),
        (b"\x04nope", "not a CAR"),
        (car(b"block").replace(b"block", b"other"), "does not match"),
        (car(b"block") + b"\xff\xff\xff\xff\x0f", "exceeds the limit"),
        (car(b"block") + b"\x02ab", "CID"),
    ],
    ids=["nothing", "truncated", "something else", "wrong bytes", "too long", "no CID"],
)
@pytest.mark.parametrize("in_form", [True, False], ids=["form", "body"])
async def test_malformed_or_corrupt_car_is_rejected(rpc: Rpc, body: bytes, message: str, in_form: bool) -> None:
    status, response = await import_car(rpc, body, in_form=in_form)
    assert status == 400
    assert message in response["Message"]


async def test_upload_falls_back_to_single_blocks(tmp_path: Path) -> None:
    assert await upload_to_older_root(tmp_path, lambda _: True, status=404) == ["dag/import", "block/put", "block/put"]


async def upload_to_older_root(
    directory: Path, refuses: Callable[[web.Request], bool], *, status: int, times: int = 1
) -> list[str]:
    """Upload to a root that rejects some imports, check that all blocks arrive, and return the commands used."""
    commands = []
    blocks = {raw_cid(data): data for data in (b"one", b"two")}
    kept = BlockStore(directory, max_bytes=None)
    rpc = web.Application()
    add_ipfs_routes(rpc, DirectoryStore(kept), authenticate=is_worker)

    @web.middleware
    async def older(request: web.Request, handler: Any) -> web.StreamResponse:
        commands.append(request.path.removeprefix("/api/v0/"))
        if request.path.endswith("/dag/import") and refuses(request):
            return web.json_response({"error": {"code": "refused", "message": "not this"}}, status=status)
        response: web.StreamResponse = await handler(request)
        return response

    rpc.middlewares.append(older)

    def upload(port: int) -> None:
        address = f"/ip4/127.0.0.1/tcp/{port}/http"
        with IpfsUploader(address, api_key=KEY, timeout_s=TEST_TIMEOUT_S, is_root=True) as uploader:
            for _ in range(times):
                uploader.put_blocks(blocks.items())

    async with TestServer(rpc) as server:
        await asyncio.to_thread(upload, server.port or 0)
    assert kept.get_many(blocks) == blocks
    return commands
