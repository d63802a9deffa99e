"""Tests that our CIDs and blocks match those of a real Kubo daemon."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx
import pytest

from harness.patience import TEST_TIMEOUT_S
from harness.services.kubo import Kubo, find_kubo, read_block, read_file, running_kubo
from swarm.errors import ConfigurationError, IpfsUnreachable, MalformedInput
from swarm.ipfs import cid as cid_module
from swarm.ipfs.cid import LEAF_BYTES, build, dag_pb_cid, links, parse_file_node, raw_cid
from swarm.ipfs.kubo import IpfsUploader

pytestmark = pytest.mark.xdist_group("kubo_cids")

SIZES = [
    0,
    1,
    262_143,
    262_144,
    262_145,
    LEAF_BYTES - 1,
    LEAF_BYTES,
    LEAF_BYTES + 1,
    2 * LEAF_BYTES - 1,
    2 * LEAF_BYTES,
    2 * LEAF_BYTES + 1,
    pytest.param(64 * LEAF_BYTES, marks=pytest.mark.exhaustive),
]


@pytest.fixture(scope="module")
def kubo(tmp_path_factory: pytest.TempPathFactory, needs_kubo: None) -> Iterator[Kubo]:
    with running_kubo(tmp_path_factory.mktemp("kubo")) as daemon:
        yield daemon


@pytest.fixture
def uploader(kubo: Kubo) -> Iterator[IpfsUploader]:
    with IpfsUploader(kubo.multiaddr, api_key=None, timeout_s=TEST_TIMEOUT_S) as uploader:
        yield uploader


def content(size_bytes: int) -> bytes:
    return hashlib.shake_128(str(size_bytes).encode()).digest(size_bytes)


def add(kubo: Kubo, data: bytes, options: Mapping[str, str] | None = None) -> str:
    response = httpx.post(f"{kubo.url}/api/v0/add", params=options, files={"file": data}, timeout=TEST_TIMEOUT_S)
    return str(response.raise_for_status().json()["Hash"])


@pytest.mark.parametrize("size_bytes", SIZES)
def test_root_cid_matches_kubo(kubo: Kubo, size_bytes: int) -> None:
    data = content(size_bytes)
    assert build(data).root == add(kubo, data)


@pytest.mark.parametrize("size_bytes", SIZES)
def test_kubo_reads_file_from_our_blocks(kubo: Kubo, uploader: IpfsUploader, size_bytes: int) -> None:
    data = content(size_bytes)[::-1]
    dag = build(data)
    uploader.put_blocks(dag.blocks.items())
    read = httpx.post(f"{kubo.url}/api/v0/cat", params={"arg": dag.root, "offline": "true"}, timeout=TEST_TIMEOUT_S)
    assert read.content == data
    assert read_file(kubo.multiaddr, dag.root, size_bytes) == data
    stat = httpx.post(
        f"{kubo.url}/api/v0/files/stat", params={"arg": f"/ipfs/{dag.root}", "offline": "true"}, timeout=TEST_TIMEOUT_S
    ).json()
    assert stat["Size"] == size_bytes
    assert stat["CumulativeSize"] == sum(map(len, dag.blocks.values()))


@pytest.mark.parametrize("leaves", [1, 2, 3, 4, 9, 10, 27, 28, 30, 100])
def test_multi_level_tree_matches_kubo(kubo: Kubo, leaves: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Small leaves and three links per node give the tree shape of a file above 1 GiB."""
    monkeypatch.setattr(cid_module, "LEAF_BYTES", 100)
    monkeypatch.setattr(cid_module, "MAX_LINKS", 3)
    data = content(100 * leaves - 1)
    assert build(data).root == add(kubo, data, {"chunker": "size-100", "max-file-links": "3"})


@pytest.mark.parametrize("size_bytes", [0, 1, 262_145, 3 * LEAF_BYTES])
@pytest.mark.parametrize("raw_leaves", ["true", "false"])
def test_files_from_older_kubo_profiles_are_readable(kubo: Kubo, size_bytes: int, raw_leaves: str) -> None:
    data = content(size_bytes)
    options = {"cid-version": "1", "raw-leaves": raw_leaves, "chunker": "size-262144", "max-file-links": "174"}
    assert read_file(kubo.multiaddr, add(kubo, data, options), size_bytes) == data


def test_directory_is_rejected(kubo: Kubo) -> None:
    response = httpx.post(
        f"{kubo.url}/api/v0/add",
        params={"wrap-with-directory": "true"},
        files={"file": ("name", b"hello")},
        timeout=TEST_TIMEOUT_S,
    )
    directory = json.loads(response.text.splitlines()[-1])["Hash"]
    with pytest.raises(MalformedInput):
        parse_file_node(read_block(kubo.multiaddr, directory))
    with pytest.raises(MalformedInput):
        read_file(kubo.multiaddr, directory, 1000)


def test_node_links_match_kubo_refs(kubo: Kubo) -> None:
    data = content(3 * LEAF_BYTES)
    root = add(kubo, data)
    refs = httpx.post(f"{kubo.url}/api/v0/refs", params={"arg": root}, timeout=TEST_TIMEOUT_S).text.splitlines()
    assert [link.cid for link in links(root, build(data).blocks[root])] == [json.loads(line)["Ref"] for line in refs]


def test_upload_works_after_oversized_block_is_rejected(kubo: Kubo, uploader: IpfsUploader) -> None:
    block = bytes(2 * LEAF_BYTES + 1)
    with pytest.raises(IpfsUnreachable, match="2MiB"):
        uploader.put_blocks([(raw_cid(block), block)])
    uploader.put_blocks([(raw_cid(block[1:]), block[1:]), (dag_pb_cid(b"\x0a\x00"), b"\x0a\x00")])
    assert read_block(kubo.multiaddr, dag_pb_cid(b"\x0a\x00")) == b"\x0a\x00"


def test_block_lookup_ends_at_its_timeout(kubo: Kubo) -> None:
    assert read_block(kubo.multiaddr, raw_cid(b"nobody has it"), timeout_s=1) is None


def test_concurrent_uploaders_do_not_mix_blocks(kubo: Kubo) -> None:
    def put(number: int) -> None:
        with IpfsUploader(kubo.multiaddr, api_key=None, timeout_s=TEST_TIMEOUT_S) as uploader:
            for item in range(20):
                data = f"{number}/{item}".encode()
                uploader.put_blocks([(raw_cid(data), data)])
                assert read_block(kubo.multiaddr, raw_cid(data)) == data

    with ThreadPoolExecutor(8) as pool:
        for future in [pool.submit(put, number) for number in range(8)]:
            future.result()


@pytest.mark.kubo
def test_protected_kubo_requires_api_key(tmp_path: Path) -> None:
    rights = '{"worker":{"AuthSecret":"bearer:secret","AllowedPaths":["/api/v0/block","/api/v0/id"]}}'
    with running_kubo(tmp_path / "kubo", configuration={"API.Authorizations": rights}, secret="secret") as daemon:
        with IpfsUploader(daemon.multiaddr, api_key="secret", timeout_s=5) as uploader:
            uploader.put_blocks([(raw_cid(b"x"), b"x")])
            assert read_block(daemon.multiaddr, raw_cid(b"x"), token="secret") == b"x"
        for key in (None, "guess"):
            with (
                IpfsUploader(daemon.multiaddr, api_key=key, timeout_s=5) as uploader,
                pytest.raises(IpfsUnreachable, match="403"),
            ):
                uploader.put_blocks([(raw_cid(b"x"), b"x")])


def test_missing_binary_error_names_install_script(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("SWARM_KUBO", str(tmp_path / "ipfs"))
    with pytest.raises(FileNotFoundError, match="scripts/dev/kubo"):
        find_kubo()


def test_invalid_multiaddr_is_rejected_before_connecting() -> None:
    with pytest.raises(ConfigurationError):
        IpfsUploader("/ip4/127.0.0.1/tcp/99999", api_key=None)
