"""Tests for the DHT discovery loop."""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence

import pytest
import trio
from libp2p.abc import INetStream
from libp2p.custom_types import TProtocol
from libp2p.kad_dht.pb.kademlia_pb2 import Message
from libp2p.kad_dht.provider_store import ProviderRecord
from libp2p.peer.id import ID
from libp2p.peer.peerinfo import PeerInfo
from libp2p.utils.varint import encode_varint_prefixed, read_varint_prefixed_bytes_limited
from multiaddr import Multiaddr
from structlog.testing import capture_logs

from harness.patience import TEST_TIMEOUT_S
from harness.peers import TAG, announcement, config, connect, eventually, open_host
from swarm.peer.config import PeerConfig
from swarm.peer.discovery import Rendezvous, key_of_tag
from swarm.peer.node import Peer, open_peer
from swarm.peer.patches.dht import DEPARTED_GRACE_S, KAD_PROTOCOL, MAX_REQUEST_BYTES
from tests.swarm.peer.test_dialer import open_trap


def member(root: Peer, **changes: object) -> PeerConfig:
    values: dict[str, object] = {"dht": True, "dht_interval_s": 0.2, "roots": frozenset({root.id})}
    return config(**(values | {"bootstrap": root.addrs} | changes))


def rendezvous_of(peer: Peer) -> Rendezvous:
    rendezvous = peer._alive().rendezvous
    assert rendezvous is not None
    return rendezvous


def provided(peer: Peer) -> bool:
    return bool(rendezvous_of(peer)._provided_to)


async def wait_for_rounds(logs: Sequence[Mapping[str, object]], rounds: int) -> None:
    start = len(logs)
    await eventually(lambda: sum(line["event"] == "dht_round" for line in logs[start:]) >= rounds)


@contextlib.asynccontextmanager
async def open_server(providers: Iterable[Message.Peer] = ()) -> AsyncIterator[tuple[str, Counter[int]]]:
    """Run a DHT server that lists these providers. Yield its address and the number of requests of each type."""
    requests: Counter[int] = Counter()

    async def respond(stream: INetStream) -> None:
        request = Message.FromString(await read_varint_prefixed_bytes_limited(stream, MAX_REQUEST_BYTES))
        requests[request.type] += 1
        if request.type != Message.ADD_PROVIDER:
            response = Message(type=request.type, providerPeers=providers)
            await stream.write(encode_varint_prefixed(response.SerializeToString()))

    async with open_host() as host:
        host.set_stream_handler(TProtocol(KAD_PROTOCOL), respond)
        yield str(host.get_addrs()[0]), requests


def provider_at(address: str, number: int = 0) -> Message.Peer:
    return Message.Peer(id=b"\x00\x04%04d" % number, addrs=[Multiaddr(address).to_bytes()])


@pytest.mark.slow
async def test_workers_discover_each_other_and_gossip_after_root_stops() -> None:
    async with (
        open_peer(config("second root", dht=True, dht_interval_s=0.2)) as second,
        open_peer(config("root", dht=True)) as root,
        open_peer(member(root, roots=frozenset({second.id}))) as alice,
        open_peer(member(root, roots=frozenset({second.id}))) as bob,
    ):
        await second.dial(root.addrs[0])
        await eventually(lambda: bob.id in alice.peers() and second.id in alice.peers())
        await eventually(lambda: second.id in bob.peers())
        root.close()
        await eventually(lambda: not any(root.id in peer.peers() for peer in (second, alice, bob)))
        await eventually(lambda: second.mesh_size == 2)
        await second.publish(announcement(second.id, seq=4))
        for worker in (alice, bob):
            with trio.fail_after(TEST_TIMEOUT_S):
                assert (await worker.announcements.receive()).seq == 4


@pytest.mark.slow
async def test_new_peer_runs_discovery_immediately() -> None:
    async with open_peer(config("root", dht=True)) as root, open_peer(member(root, dht_interval_s=60)) as alice:
        await eventually(lambda: provided(alice))
        async with open_peer(member(root, dht_interval_s=60)) as bob:
            await eventually(lambda: alice.id in bob.peers())


async def test_tag_is_advertised_again_after_reconnect() -> None:
    async with open_peer(config("root", dht=True)) as root, open_peer(member(root)) as alice:
        records = rendezvous_of(root)._dht.provider_store.providers
        key = bytes.fromhex(key_of_tag(TAG))
        await eventually(lambda: str(alice.id) in records.get(key, {}) and provided(alice))
        await root.disconnect(alice.id)
        records.clear()

        await eventually(lambda: str(alice.id) in records.get(key, {}))


@pytest.mark.slow
async def test_peers_of_another_tag_are_not_found() -> None:
    async with (
        open_peer(config("root", dht=True)) as root,
        open_peer(member(root)) as alice,
        open_peer(member(root)) as carol,
        open_peer(member(root, rendezvous_tag="/swarm/other")) as bob,
    ):
        await eventually(lambda: carol.id in alice.peers())
        await eventually(lambda: provided(bob))
        with trio.fail_after(TEST_TIMEOUT_S):
            providers = dict(await rendezvous_of(alice).find())

        assert carol.id in providers
        assert bob.id not in providers


async def test_dead_provider_is_not_redialled_every_round() -> None:
    async with (
        open_trap() as trap,
        open_server([provider_at(trap.address)]) as (server, requests),
        open_peer(config(dht=True, dht_interval_s=0.02, bootstrap=(server,))),
    ):
        await eventually(lambda: trap.connections and requests[Message.GET_PROVIDERS] > 10)

        assert trap.connections == 1


@pytest.mark.slow
async def test_lookup_excludes_local_peer() -> None:
    async with (
        open_peer(config("root", dht=True)) as root,
        open_peer(member(root)) as alice,
        open_peer(member(root)) as bob,
    ):
        await eventually(lambda: bob.id in alice.peers())
        with trio.fail_after(TEST_TIMEOUT_S):
            providers = dict(await rendezvous_of(alice).find())

        assert bob.id in providers
        assert alice.id not in providers


@pytest.mark.slow
async def test_invalid_peer_id_in_response_does_not_abort_round() -> None:
    invalid = ProviderRecord(PeerInfo(ID(b""), [Multiaddr("/ip4/127.0.0.1/tcp/1")]))
    async with open_peer(config("root", dht=True)) as root:
        rendezvous_of(root)._dht.provider_store.providers[bytes.fromhex(key_of_tag(TAG))] = {"": invalid}
        with capture_logs() as logs:
            async with open_peer(member(root)) as alice, open_peer(member(root)) as bob:
                await eventually(lambda: bob.id in alice.peers())
                with trio.fail_after(TEST_TIMEOUT_S):
                    providers = dict(await rendezvous_of(alice).find())

        assert bob.id in providers
        assert "" not in providers
        assert not [line for line in logs if line["event"] == "dht_round_failed"]


@pytest.mark.slow
async def test_idle_rounds_keep_their_interval_and_only_ask_for_providers() -> None:
    async with (
        open_server() as (server, requests),
        open_peer(config(dht=True, dht_interval_s=0.01, bootstrap=(server,))) as alice,
    ):
        await eventually(lambda: requests[Message.FIND_NODE])
        settled = requests[Message.GET_PROVIDERS] + 20
        await eventually(lambda: requests[Message.GET_PROVIDERS] > settled)
        before = requests.copy()
        for _ in range(3):
            async with open_host() as visitor:
                await connect(visitor, alice.addrs[0])
        await eventually(lambda: (requests - before)[Message.GET_PROVIDERS] > 40)

        assert set(requests - before) == {Message.GET_PROVIDERS}


async def test_rounds_continue_during_slow_dial() -> None:
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    silent = provider_at(f"/ip4/127.0.0.1/tcp/{listener.socket.getsockname()[1]}")
    async with (
        listener,
        open_server([silent]) as (server, requests),
        open_peer(config(dht=True, dht_interval_s=0.01, bootstrap=(server,))) as alice,
    ):
        with trio.fail_after(TEST_TIMEOUT_S):
            stalled = await listener.accept()
        async with stalled:
            before = requests[Message.GET_PROVIDERS]
            await eventually(lambda: requests[Message.GET_PROVIDERS] > before + 2)

            assert ID(silent.id) in alice._alive().host.get_network()._ongoing_dials


async def test_unreachable_providers_are_listed_but_do_not_displace_the_only_server() -> None:
    providers = [provider_at("/ip4/192.168.1.2/tcp/1", number) for number in range(100)]
    async with (
        open_server(providers) as (server, _),
        open_peer(config(dht=True, bootstrap=(server,))) as alice,
    ):
        await eventually(lambda: len(alice._alive().host.get_peerstore().peer_ids()) > len(providers))
        with trio.fail_after(TEST_TIMEOUT_S):
            closest = await rendezvous_of(alice)._find_closest(bytes.fromhex(key_of_tag(TAG)))
            found = await rendezvous_of(alice).find()

        assert [str(peer) for peer in closest] == list(alice.peers())
        assert len(found) == len(providers)


@pytest.mark.slow
async def test_peer_is_unlisted_only_after_it_leaves() -> None:
    async with open_peer(config("root", dht=True, dht_interval_s=0.05)) as root, open_peer(member(root)) as alice:
        store = rendezvous_of(root)._dht.provider_store
        key = bytes.fromhex(key_of_tag(TAG))
        async with open_peer(member(root)) as bob:
            await eventually(lambda: {alice.id, bob.id} <= store.providers.get(key, {}).keys())
        await eventually(lambda: bob.id not in root.peers())
        assert bob.id in store.providers[key]

        for record in store.providers[key].values():
            record.timestamp -= DEPARTED_GRACE_S
        await eventually(lambda: bob.id not in store.providers[key])
        assert alice.id in store.providers[key]
