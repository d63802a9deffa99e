"""The forms of Kubo's RPC address."""

from __future__ import annotations

import tempfile
from contextlib import closing
from pathlib import Path

import pytest

from harness.services.kubo import running_kubo
from rendezvous.store.kubo import open_kubo_store
from swarm.errors import BlockNotFound, ConfigurationError, IpfsUnreachable
from swarm.ipfs.cid import raw_cid
from swarm.ipfs.kubo import IpfsUploader
from swarm.ipfs.kubo_node import KuboNode
from swarm.ipfs.kubo_rpc import parse_rpc_address


@pytest.mark.kubo
async def test_root_and_requester_use_kubo_through_a_unix_socket(tmp_path: Path) -> None:
    with tempfile.TemporaryDirectory(dir="/tmp") as short:  # a socket's path is limited to about 100 bytes
        address = f"/unix{short}/ipfs.sock"
        configuration = {"Addresses.API": f'["/ip4/127.0.0.1/tcp/0", "{address}"]'}
        with running_kubo(tmp_path / "kubo", configuration=configuration) as kubo:
            async with open_kubo_store(address) as store:
                await store.put(raw_cid(b"tea"), b"tea")

            assert kubo.call("block/get", arg=raw_cid(b"tea")).content == b"tea"
            with closing(KuboNode(address, timeout_s=1.0)) as node:
                assert node.get(raw_cid(b"tea")) == b"tea"
                with pytest.raises(BlockNotFound) as missing:
                    node.get(raw_cid(b"coffee"))
                assert missing.value.cid == raw_cid(b"coffee")


async def test_missing_socket_is_named() -> None:
    with pytest.raises(IpfsUnreachable, match=r"/unix/missing/ipfs\.sock"):
        async with open_kubo_store("/unix/missing/ipfs.sock"):
            pass


def test_tls_http_means_https() -> None:
    assert parse_rpc_address("/dns4/kubo.test/tcp/5001/tls/http") == ("https://kubo.test:5001", None)
    IpfsUploader("/ip4/127.0.0.1/tcp/5001/tls/http", api_key=None).close()


def test_root_cannot_direct_a_workers_uploads_to_a_socket() -> None:
    with pytest.raises(ConfigurationError):
        IpfsUploader("/unix/missing/ipfs.sock", api_key=None)
