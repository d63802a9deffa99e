"""Interoperability tests with a real Kubo: Bitswap, the DHT, gossip and private networks."""

from __future__ import annotations

import base64
import hashlib
import itertools
import json
import logging
import os
from collections.abc import Iterator, MutableMapping
from functools import partial
from pathlib import Path
from typing import Any

import attrs
import httpx
import pytest
import trio
from libp2p.network.health import monitor
from structlog.testing import capture_logs

from harness.patience import TEST_TIMEOUT_S
from harness.peers import TAG, TOPIC, announcement, config, connect, eventually, open_host, seed_of
from harness.services.kubo import Kubo, running_kubo
from swarm.ipfs.cid import Codec, build, format_cid, raw_cid
from swarm.model import Cid
from swarm.peer.node import Peer, open_peer
from tests.swarm.peer.test_bitswap import serving
from tests.swarm.peer.test_discovery import wait_for_rounds

pytestmark = pytest.mark.xdist_group("kubo")

KEY = seed_of("a pre-shared key")


@attrs.define
class Rpc:
    """A client for one Kubo daemon's RPC API."""

    kubo: Kubo

    async def call(self, path: str, *arguments: str, data: bytes | None = None, **options: str) -> bytes:
        files = None if data is None else {"file": data}
        parameters: Any = [("arg", argument) for argument in arguments] + list(options.items())
        async with httpx.AsyncClient(timeout=TEST_TIMEOUT_S) as client:
            response = await client.post(f"{self.kubo.url}/api/v0/{path}", params=parameters, files=files)
        assert response.is_success, response.text
        return response.content

    async def address(self) -> str:
        addresses = json.loads(await self.call("id"))["Addresses"]
        return str(next(address for address in addresses if "/127.0.0.1/tcp/" in address and "/ws" not in address))

    async def id(self) -> str:
        return str(json.loads(await self.call("id"))["ID"])

    async def providers(self, cid: Cid) -> set[str]:
        lines = (await self.call("routing/findprovs", cid, **{"num-providers": "5"})).splitlines()
        responses = [json.loads(line) for line in lines]
        return {peer["ID"] for response in responses if response["Type"] == 4 for peer in response["Responses"]}


@pytest.fixture(scope="module")
def kubo(tmp_path_factory: pytest.TempPathFactory, needs_kubo: None) -> Iterator[Rpc]:
    with running_kubo(tmp_path_factory.mktemp("kubo") / "repository", routing="dhtserver") as daemon:
        yield Rpc(daemon)


@pytest.fixture(scope="module")
def closed_kubo(tmp_path_factory: pytest.TempPathFactory, needs_kubo: None) -> Iterator[Rpc]:
    repository = tmp_path_factory.mktemp("closed kubo") / "repository"
    repository.mkdir()
    (repository / "swarm.key").write_text(f"/key/swarm/psk/1.0.0/\n/base16/\n{KEY.hex()}\n")
    with running_kubo(repository, routing="dhtserver") as daemon:
        yield Rpc(daemon)


async def test_kubo_connects_to_a_peer(kubo: Rpc) -> None:
    async with open_peer(config()) as alice:
        await kubo.call("swarm/connect", alice.addrs[0])

        assert await kubo.id() in alice.peers()


async def test_kubo_passes_the_health_check(kubo: Rpc) -> None:
    async with open_host() as alice:
        await connect(alice, await kubo.address())
        (connection,) = alice.get_network().get_connections()

        assert (await monitor.ping_connection(connection, ping_timeout=TEST_TIMEOUT_S)).success


@pytest.mark.parametrize("size_bytes", [1_000, 1024 * 1024, 8_000_000])
async def test_kubo_fetches_result_directly_from_worker(kubo: Rpc, size_bytes: int) -> None:
    content = os.urandom(size_bytes)
    dag = build(content)
    kubo_id = await kubo.id()
    async with open_peer(config(serve_to=frozenset({kubo_id}))) as alice:
        serving(alice, dag.blocks)
        assert await alice.dial(await kubo.address())
        with trio.fail_after(TEST_TIMEOUT_S):
            assert await kubo.call("cat", dag.root) == content


async def test_kubo_fetches_one_block(kubo: Rpc) -> None:
    block = os.urandom(2_000)
    async with open_peer(config(serve_to="any")) as alice:
        serving(alice, {raw_cid(block): block})
        assert await alice.dial(await kubo.address())
        with trio.fail_after(TEST_TIMEOUT_S):
            assert await kubo.call("block/get", raw_cid(block)) == block


async def test_result_pinned_by_kubo_outlives_worker(kubo: Rpc) -> None:
    content = os.urandom(3_000_000)
    dag = build(content)
    async with open_peer(config(serve_to="any")) as alice:
        serving(alice, dag.blocks)
        assert await alice.dial(await kubo.address())
        with trio.fail_after(TEST_TIMEOUT_S):
            await kubo.call("pin/add", dag.root)
    with trio.fail_after(TEST_TIMEOUT_S):
        assert await kubo.call("cat", dag.root, offline="true") == content


async def test_a_peer_fetches_from_kubo(kubo: Rpc) -> None:
    content = os.urandom(3_000_000)
    root = json.loads(await kubo.call("add", data=content, **{"cid-version": "1"}))["Hash"]
    async with open_peer(config()) as alice:
        assert await alice.dial(await kubo.address())

        assert root == build(content).root
        assert await alice.fetch(await kubo.id(), root, max_bytes=len(content), timeout_s=TEST_TIMEOUT_S) == content


async def test_unconnected_kubo_finds_worker_through_dht(kubo: Rpc, tmp_path: Path) -> None:
    block = os.urandom(2_000)
    make = partial(running_kubo, tmp_path / "second", routing="dhtserver")
    with make() as daemon:
        second = Rpc(daemon)
        await second.call("swarm/connect", await kubo.address())
        async with open_peer(config(dht=True, dht_interval_s=0.2, serve_to="any")) as alice:
            serving(alice, {raw_cid(block): block})
            assert await alice.dial(await kubo.address())
            await until_provided(alice, raw_cid(block))
            with trio.fail_after(TEST_TIMEOUT_S):
                assert await second.call("block/get", raw_cid(block)) == block


async def test_peer_finds_kubo_content_through_dht(kubo: Rpc, tmp_path: Path) -> None:
    content = os.urandom(100_000)
    with running_kubo(tmp_path / "second", routing="dhtserver") as daemon:
        second = Rpc(daemon)
        await second.call("swarm/connect", await kubo.address())
        cid = json.loads(await second.call("add", data=content))["Hash"]
        await second.call("routing/provide", cid)
        async with open_peer(config(dht=True, dht_interval_s=0.2, bootstrap=(await kubo.address(),))) as alice:
            await eventually(alice.peers)
            with trio.fail_after(TEST_TIMEOUT_S):
                while not (found := await alice.find_blocks([cid])):  # noqa: ASYNC110 - polls Kubo
                    await trio.sleep(0.05)

    assert found == {cid: content}


async def test_subscribed_kubo_relays_gossip(kubo: Rpc) -> None:
    topic = "u" + base64.urlsafe_b64encode(TOPIC.encode()).decode().rstrip("=")
    url = f"{kubo.kubo.url}/api/v0/pubsub/sub"
    async with (
        httpx.AsyncClient(timeout=TEST_TIMEOUT_S) as client,
        client.stream("POST", url, params={"arg": topic}) as subscribed,
        open_peer(config("root", bootstrap=(await kubo.address(),))) as root,
        open_peer(config("alice", bootstrap=(await kubo.address(),), roots=frozenset({root.id}))) as alice,
    ):
        assert subscribed.is_success
        await eventually(lambda: root.mesh_size and alice.mesh_size)
        with trio.fail_after(TEST_TIMEOUT_S):
            for seq in itertools.count(3):  # Kubo may not yet have added alice to its own mesh
                await root.publish(announcement(root.id, seq=seq))
                with trio.move_on_after(2):
                    received = await alice.announcements.receive()
                    break

        assert 3 <= received.seq <= seq
        assert root.id not in alice.peers()


async def test_kubo_sees_the_sequence_numbers_that_the_root_has_chosen(kubo: Rpc) -> None:
    topic = "u" + base64.urlsafe_b64encode(TOPIC.encode()).decode().rstrip("=")
    start = 2**62  # as after a start with a clock that was far ahead
    url = f"{kubo.kubo.url}/api/v0/pubsub/sub"
    with httpx.stream("POST", url, params={"arg": topic}, timeout=TEST_TIMEOUT_S) as subscribed:
        async with open_peer(config(bootstrap=(await kubo.address(),), sequence_start=start)) as root:
            await eventually(lambda: root.mesh_size)
            await root.publish(announcement(root.id))
            seqno = json.loads(await trio.to_thread.run_sync(next, subscribed.iter_lines()))["seqno"]

    assert int.from_bytes(base64.urlsafe_b64decode(seqno.removeprefix("u") + "="), "big") == start + 1


async def test_peers_discover_each_other_through_kubo(kubo: Rpc) -> None:
    tag_cid = format_cid(Codec.RAW, hashlib.sha256(TAG.encode()).digest())
    changes = {"dht": True, "dht_interval_s": 0.2, "bootstrap": (await kubo.address(),)}
    async with open_peer(config(**changes)) as alice, open_peer(config(**changes)) as bob:
        await eventually(lambda: bob.id in alice.peers() or alice.id in bob.peers())
        with trio.fail_after(TEST_TIMEOUT_S):
            found = await kubo.providers(tag_cid)

        assert {alice.id, bob.id} <= found


async def test_kubo_interoperates_in_private_network(closed_kubo: Rpc) -> None:
    content = os.urandom(3_000_000)
    dag = build(content)
    async with open_peer(config(psk=KEY, dht=True, dht_interval_s=0.2)) as alice:
        serving(alice, dag.blocks)
        assert await alice.dial(await closed_kubo.address())
        with trio.fail_after(TEST_TIMEOUT_S):
            assert await closed_kubo.call("cat", dag.root) == content
        await until_provided(alice, dag.root)
        with trio.fail_after(TEST_TIMEOUT_S):
            assert alice.id in await closed_kubo.providers(dag.root)


async def test_kubo_without_psk_cannot_connect(kubo: Rpc) -> None:
    async with open_peer(config(psk=KEY)) as alice:
        with trio.fail_after(TEST_TIMEOUT_S):
            assert not await alice.dial(await kubo.address())
        assert not alice.peers()


async def until_provided(peer: Peer, cid: Cid) -> None:
    """Retry ``provide`` until identify has shown that Kubo is a DHT server."""
    with trio.fail_after(TEST_TIMEOUT_S):
        while not await peer.provide(cid):  # noqa: ASYNC110 - polls Kubo
            await trio.sleep(0.05)


async def test_unconnected_kubo_finds_periodically_advertised_result(kubo: Rpc, tmp_path: Path) -> None:
    content = os.urandom(2_000_000)
    dag = build(content)
    with running_kubo(tmp_path / "second", routing="dhtserver") as daemon:
        second = Rpc(daemon)
        await second.call("swarm/connect", await kubo.address())
        changes = {"dht": True, "dht_interval_s": 0.2, "provide_interval_s": 0.05, "bootstrap": (await kubo.address(),)}
        async with open_peer(config(serve_to="any", **changes)) as alice:
            serving(alice, dag.blocks)
            alice.keep_providing([dag.root])
            with trio.fail_after(TEST_TIMEOUT_S):
                while alice.id not in await second.providers(dag.root):  # noqa: ASYNC110 - polls Kubo
                    await trio.sleep(0.05)
                assert await second.call("cat", dag.root) == content


@pytest.mark.kubo
async def test_bootstrap_kubo_without_dht_is_logged_once_and_not_queried(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.WARNING, logger="libp2p")
    with running_kubo(tmp_path / "repository", routing="none") as daemon, capture_logs() as logs:
        plain = Rpc(daemon)
        changes = {"dht": True, "dht_interval_s": 0.05, "bootstrap": (await plain.address(),)}
        async with open_peer(config(**changes)) as alice:
            await eventually(alice.peers)
            await eventually(lambda: log_events(logs, "root_without_dht"))
            # Rounds overlap, so a request from before Kubo listed its protocols can outlast several of them.
            await wait_for_rounds(logs, 2)
            await eventually(lambda: not is_negotiating(alice))
            await wait_for_rounds(logs, 2)  # libp2p logs the failure after it has reset the stream
            caplog.clear()
            await wait_for_rounds(logs, 10)

    assert not caplog.records
    assert [line["log_level"] for line in log_events(logs, "root_without_dht")] == ["info"]
    assert not [line for line in logs if line["log_level"] in {"warning", "error"}]


def is_negotiating(peer: Peer) -> bool:
    connections = peer._alive().host.get_network().get_connections()
    return any(stream.get_protocol() is None for connection in connections for stream in connection.get_streams())


def log_events(logs: list[MutableMapping[str, Any]], event: str) -> list[MutableMapping[str, Any]]:
    return [line for line in logs if line["event"] == event]
