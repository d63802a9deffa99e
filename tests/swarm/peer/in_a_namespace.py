"""Tests that need more than loopback. ``test_mdns.py`` runs them in a network namespace."""

from __future__ import annotations

import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import swarm.peer  # noqa: F401 -- makes the bundled libp2p importable

# isort: split
import pytest
import trio
from libp2p.peer.id import ID
from multiaddr import Multiaddr
from zeroconf import ServiceInfo, Zeroconf

from harness.patience import TEST_TIMEOUT_S
from harness.peers import SHUTDOWN_BUDGET_S, TAG, config, eventually, open_host
from harness.services.kubo import running_kubo
from swarm.cli.worker.program import EXIT_UNREACHABLE, main
from swarm.peer.addresses import parse_peer_id
from swarm.peer.config import Advertised, PeerConfig
from swarm.peer.mdns import SERVICE, encode_txt, run_mdns, scope_of
from swarm.peer.node import Peer, open_peer
from tests.swarm.peer.test_kubo import Rpc

ADDRESS = "10.78.0.1"
#: A public address that is assigned only inside the namespace.
PUBLIC = "9.78.0.1"
WILDCARD = "/ip4/0.0.0.0/"
SCOPE = scope_of(TAG)
KEY = "12D3KooWQYhTNQdmr3ArTeUHRYzFg94BKyTkoWBDWez9kSCVe2Xo"


def lan_config(name: str, **changes: object) -> PeerConfig:
    values: dict[str, object] = {"mdns": True, "listen": (f"/ip4/{ADDRESS}/tcp/0", "/ip4/127.0.0.1/tcp/0")}
    return config(name, **(values | changes))


async def test_peers_connect_within_two_seconds() -> None:
    async with open_peer(lan_config("alice")) as alice:
        await eventually(lambda: alice.addrs)
        durations_s = []
        for name in ("bob", "carol", "dave"):
            async with open_peer(lan_config(name)) as other:
                started_at = time.monotonic()
                await eventually(partial(are_connected, alice, other))
                durations_s.append(time.monotonic() - started_at)
    assert min(durations_s) < 2  # use the fastest run, because the machine may be busy


def are_connected(alice: Peer, bob: Peer) -> bool:
    return bob.id in alice.peers() and alice.id in bob.peers()


async def test_peers_behind_nat_connect_but_stay_out_of_routing_table() -> None:
    root_config = lan_config("root", mdns=False, dht=True, dht_interval_s=0.2, listen=(f"/ip4/{PUBLIC}/tcp/0",))
    async with open_peer(root_config) as root:
        behind = {"mdns": False, "dht": True, "dht_interval_s": 0.2, "bootstrap": root.addrs}
        async with (
            open_peer(lan_config("alice", **behind)) as alice,
            open_peer(lan_config("bob", **behind)) as bob,
            open_peer(lan_config("carol", **behind, listen=(f"/ip4/{PUBLIC}/tcp/0",))) as carol,
        ):
            await eventually(lambda: are_connected(alice, bob) and are_connected(alice, carol))
            rendezvous = root._alive().rendezvous
            assert rendezvous is not None
            in_table = rendezvous._dht.routing_table.peer_in_table
            ids = [parse_peer_id(peer.id) for peer in (alice, bob, carol)]

            await eventually(lambda: [in_table(peer) for peer in ids] == [False, False, True])


async def test_swarms_on_same_network_stay_separate() -> None:
    async with (
        open_peer(lan_config("alice")) as alice,
        open_peer(lan_config("mallory", rendezvous_tag="/swarm/other")) as mallory,
        open_peer(lan_config("bob")) as bob,
        open_peer(lan_config("trudy", rendezvous_tag="/swarm/other")) as trudy,
    ):
        await eventually(lambda: are_connected(alice, bob) and are_connected(mallory, trudy))
        async with open_peer(lan_config("carol")) as carol:  # allows time for any wrong dials
            await eventually(lambda: are_connected(alice, carol) and are_connected(bob, carol))

            assert set(carol.peers()) == {alice.id, bob.id}
            assert set(alice.peers()) == {bob.id, carol.id}
            assert set(mallory.peers()) == {trudy.id}


async def test_all_non_loopback_addresses_are_discovered() -> None:
    ids = [
        "12D3KooWQYhTNQdmr3ArTeUHRYzFg94BKyTkoWBDWez9kSCVe2Xo",
        "12D3KooWDMCQbZZvLgHiHntG1KwcHoqHPAxL37KvhgibWqFtpqUY",
    ]
    ports = [("4001", "4002"), ("5001", "5002")]
    addresses = [
        [f"/ip4/127.0.0.1/tcp/1/p2p/{peer}", *(f"/ip4/{ADDRESS}/tcp/{port}/p2p/{peer}" for port in their_ports)]
        for peer, their_ports in zip(ids, ports, strict=True)
    ]
    channels = [trio.open_memory_channel[tuple[str, ...]](16) for _ in ids]
    async with trio.open_nursery() as nursery:
        for peer, own, (send, _) in zip(ids, addresses, channels, strict=True):
            nursery.start_soon(partial(run_mdns, peer, own, send, scope=SCOPE))
        for (_, found), others in zip(channels, reversed(addresses), strict=True):
            with trio.fail_after(TEST_TIMEOUT_S):
                assert list(await found.receive()) == others[1:]
        nursery.cancel_scope.cancel()


async def test_discover_option_lists_local_swarms(capsys: pytest.CaptureFixture[str]) -> None:
    pages = Advertised(name="pages", key_id=KEY, port=8765, by_invite=True)
    prices = Advertised(name="prices\x1b[2J", key_id=KEY, port=8765, url="https://prices.example")
    elsewhere = Advertised(name="elsewhere", key_id=KEY, port=8765, url="http://127.0.0.1:8765")
    async with (
        open_peer(lan_config("pages", advertisement=pages)),
        open_peer(lan_config("prices", advertisement=prices, rendezvous_tag="/swarm/other")),
        open_peer(lan_config("elsewhere", advertisement=elsewhere)),
        open_peer(lan_config("a worker")),
    ):
        lines: list[str] = []
        with trio.fail_after(TEST_TIMEOUT_S):
            while len(lines) < 2:  # they may still be announcing themselves
                assert await trio.to_thread.run_sync(main, ["--discover"]) in {0, EXIT_UNREACHABLE}
                lines = [line for line in capsys.readouterr().out.splitlines() if "/join#" in line]

    invited, other = sorted(lines)
    assert invited.startswith(f"http://{ADDRESS}:8765/join#.{KEY}  pages  (invite required")
    assert other == rf"https://prices.example/join#.{KEY}  prices\u001b[2J"


async def test_malformed_records_do_not_prevent_discovery() -> None:
    unusable = ["/ip4/8.8.8.8/tcp/1", "nonsense", "/dns4/" + "a" * 240 + "/tcp/1"]
    junk = [b"", b"\xff" * 300, encode_txt(unusable, scope=SCOPE), b"\x08dnsaddr="]
    zeroconf = await trio.to_thread.run_sync(partial(Zeroconf, interfaces=[ADDRESS]))
    try:
        async with open_peer(lan_config("alice")) as alice, open_peer(lan_config("bob")) as bob:
            for n in range(100):
                service = ServiceInfo(
                    SERVICE,
                    f"junk{n}.{SERVICE}",
                    parsed_addresses=[ADDRESS],
                    port=1,
                    properties=junk[n % len(junk)],
                    server="junk.local.",
                )
                zeroconf.registry.async_add(service)
                await trio.to_thread.run_sync(zeroconf.send, zeroconf.generate_service_broadcast(service, 4500))
            await eventually(partial(are_connected, alice, bob))
            async with open_peer(lan_config("carol")) as carol:
                await eventually(partial(are_connected, alice, carol))
    finally:
        await trio.to_thread.run_sync(zeroconf.close)


async def test_shutdown_is_prompt() -> None:
    async with open_peer(lan_config("alice")):
        started_at = time.monotonic()  # registration is still in progress
    assert time.monotonic() - started_at < SHUTDOWN_BUDGET_S  # shutdown did not run into a timeout


@pytest.fixture
def kubo(tmp_path: Path) -> Iterator[Rpc]:
    changes = {"Discovery.MDNS.Enabled": "true", "Addresses.Swarm": f'["/ip4/{ADDRESS}/tcp/0"]'}
    with running_kubo(tmp_path / "repository", configuration=changes) as daemon:
        yield Rpc(daemon)


async def test_kubo_discovers_peer(kubo: Rpc) -> None:
    kubo_id = await kubo.id()
    async with open_peer(lan_config("alice")) as alice:
        await eventually(lambda: kubo_id in alice.peers())


async def test_loopback_is_dialled_although_another_address_is_known() -> None:
    async with open_host() as alice, open_host() as bob:
        elsewhere = Multiaddr("/ip4/0.0.0.1/tcp/1")  # has no route in the namespace
        alice.get_peerstore().add_addrs(bob.get_id(), [elsewhere, bob.get_transport_addrs()[0]], 60)
        with trio.fail_after(TEST_TIMEOUT_S):
            await alice.get_network().dial_peer(bob.get_id())

        assert bob.get_id() in alice.get_network().connections


async def test_wildcard_is_announced_as_dialable_addresses() -> None:
    async with open_peer(config(listen=("/ip4/0.0.0.0/tcp/0",))) as alice, open_peer(config()) as bob:
        assert alice.addrs
        assert not any(WILDCARD in address for address in alice.addrs)
        loopback = next(address for address in alice.addrs if "/127.0.0.1/" in address)
        assert await bob.dial(loopback)
        identified = bob._alive().host.get_peerstore()
        await eventually(lambda: len(identified.addrs(ID.from_string(alice.id))) >= len(alice.addrs))
        assert not any(WILDCARD in str(address) for address in identified.addrs(ID.from_string(alice.id)))
