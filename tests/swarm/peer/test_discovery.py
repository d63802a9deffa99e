"""Tests for the DHT discovery loop and its adaptive interval."""

from __future__ import annotations

import pytest
import trio
from libp2p.kad_dht.provider_store import ProviderRecord
from libp2p.peer.id import ID
from libp2p.peer.peerinfo import PeerInfo
from multiaddr import Multiaddr
from structlog.testing import capture_logs

from swarm.peer.discovery import IDLE_INTERVAL_S, IDLE_ROUNDS, Interval, Rendezvous, key_of_tag
from swarm.peer.node import Peer, PeerConfig, open_peer
from tests.patience import TEST_TIMEOUT_S
from tests.swarm.peer.harness import TAG, announcement, config, eventually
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
    dead = ID.from_string("12D3KooWQYhTNQdmr3ArTeUHRYzFg94BKyTkoWBDWez9kSCVe2Xo")
    async with open_peer(config("root", dht=True)) as root, open_trap() as trap:
        record = PeerInfo(dead, [Multiaddr(trap.address)])
        rendezvous_of(root)._dht.provider_store.add_provider(bytes.fromhex(key_of_tag(TAG)), record)
        async with open_peer(member(root, dht_interval_s=0.05)) as alice:
            await eventually(lambda: trap.connections == 2)  # once by the root and once by alice
            rounds = rendezvous_of(alice)._interval
            await eventually(lambda: rounds._idle_rounds > 10)

            assert trap.connections == 2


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


def test_interval_grows_when_idle_and_resets_on_disconnect() -> None:
    interval = Interval(10.0)
    for _ in range(IDLE_ROUNDS - 1):
        interval.round_done(met=0)
    assert interval.wait_s == 10.0
    interval.round_done(met=0)
    assert interval.wait_s == IDLE_INTERVAL_S == 60.0
    interval.lost()
    assert interval.wait_s == 10.0


def test_every_sixth_idle_round_runs_full_lookup() -> None:
    interval = Interval(10.0)
    thorough = []
    for _ in range(12):
        thorough.append(interval.is_thorough)
        interval.round_done(met=0)

    assert thorough == [True, *5 * [False]] * 2
    interval.round_done(met=0)
    assert not interval.is_thorough
    interval.lost()
    assert interval.is_thorough


def test_new_peers_keep_base_interval() -> None:
    interval = Interval(10.0)
    for n in range(5 * IDLE_ROUNDS):
        interval.round_done(met=n % (IDLE_ROUNDS - 1) == 0)

    assert interval.wait_s == 10.0


def test_long_base_interval_is_not_shortened_when_idle() -> None:
    interval = Interval(100.0)
    for _ in range(IDLE_ROUNDS):
        interval.round_done(met=0)

    assert interval.wait_s == pytest.approx(100.0)


async def test_next_round_starts_immediately_after_overrun() -> None:
    async with open_peer(config("alone", dht=True, dht_interval_s=2 * TEST_TIMEOUT_S)) as alone:
        with trio.fail_after(TEST_TIMEOUT_S):
            await rendezvous_of(alone)._wait(trio.current_time() - 3_600)
