"""Tests for a worker's connection to a root that it cannot dial, or that has moved."""

from __future__ import annotations

import contextlib
import errno
import ipaddress
import itertools
import socket
from unittest.mock import Mock

import pytest
import trio

from harness.patience import TEST_TIMEOUT_S
from harness.peers import announcement, config, eventually
from swarm.peer import addresses, listeners
from swarm.peer.node import open_peer
from swarm.wire.network import DIRECT, WEBSOCKET

ROUTER = "192.88.99.7"


def tunnel_to(root, client_ip):
    """Return an ``open_tunnel`` function whose connections seem to come from this address."""

    @contextlib.asynccontextmanager
    async def open_tunnel(peer_id):
        assert peer_id == root.id
        worker_end, root_end = socket.socketpair()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(root.serve_tunnel, root_end, client_ip)
            async with trio.SocketStream(trio.socket.from_stdlib_socket(worker_end)) as stream:
                yield stream

    return open_tunnel


@pytest.mark.parametrize("psk", [None, b"k" * 32], ids=["open", "private"])
async def test_gossip_arrives_through_a_tunnel_and_after_it_breaks(psk):
    async with open_peer(config("root", psk=psk)) as root:
        settings = config(roots=frozenset({root.id}), psk=psk, open_tunnel=tunnel_to(root, "127.0.0.1"))
        async with open_peer(settings) as alice:
            alice.set_root_addresses(root.id, [f"/ip4/127.0.0.1/tcp/1/p2p/{root.id}"])
            for seq in (1, 2):
                await eventually(lambda: root.mesh_size and alice.mesh_size)
                assert alice.describe_transports() == {root.id: WEBSOCKET}
                assert root.describe_transports() == {alice.id: WEBSOCKET}
                await root.publish(announcement(root.id, seq=seq))
                with trio.fail_after(TEST_TIMEOUT_S):
                    assert (await alice.announcements.receive()).seq == seq
                await root.disconnect(alice.id)


async def test_tunnel_is_not_used_if_the_root_can_be_dialled():
    opened = []
    async with (
        open_peer(config("root")) as root,
        open_peer(config(bootstrap=root.addrs, open_tunnel=opened.append)) as alice,
    ):
        await eventually(lambda: alice.mesh_size)
        assert alice.describe_transports() == {root.id: DIRECT}
    assert not opened


@pytest.mark.parametrize("dht", [True, False])
async def test_worker_names_its_router_only_if_it_discovers_peers(dht):
    async with (
        open_peer(config("root")) as root,
        open_peer(config(dht=dht, open_tunnel=tunnel_to(root, ROUTER))) as alice,
    ):
        alice.set_root_addresses(root.id, ())
        node = alice._node
        await eventually(lambda: node.dialer._rule.router_ip == ipaddress.ip_address(ROUTER))
        router = [f"/ip4/{ROUTER}/tcp/0/p2p/{alice.id}"] if dht else []
        assert list(map(str, node.host.get_addrs())) == [*alice.addrs, *router]


async def test_peer_follows_a_change_of_the_machines_addresses(monkeypatch):
    ips = ["127.0.0.2", "127.0.0.3"]
    monkeypatch.setattr(addresses, "_interface_addresses", lambda _: list(map(ipaddress.ip_address, ips)))
    monkeypatch.setattr(listeners, "CHECK_INTERVAL_S", 0.01)
    monkeypatch.setattr(listeners.OwnAddresses, "find", lambda _: ips[1:2])
    monkeypatch.setattr("swarm.peer.node.RESTART_S", TEST_TIMEOUT_S)  # the delay is only for crashes
    async with (
        open_peer(config("root", listen=("/ip4/0.0.0.0/tcp/0",), sequence_start=1)) as root,
        open_peer(config(roots=frozenset({root.id}))) as alice,
    ):

        async def check_gossip(seq):
            await eventually(lambda: root.mesh_size and alice.mesh_size)
            await root.publish(announcement(root.id, seq=seq))
            with trio.fail_after(TEST_TIMEOUT_S):
                assert (await alice.announcements.receive()).seq == seq

        kept, removed = sorted(root.addrs)
        alice.set_root_addresses(root.id, [removed])
        await check_gossip(1)

        ips[1] = "127.0.0.4"
        await eventually(lambda: root.addrs and removed not in root.addrs)
        same, added = sorted(root.addrs)
        assert same == kept
        assert added.startswith("/ip4/127.0.0.4/")
        alice.set_root_addresses(root.id, [added])
        await eventually(lambda: root.peers() == (alice.id,))
        await check_gossip(2)


async def test_other_addresses_and_failed_checks_are_not_changes(monkeypatch, autojump_clock):
    ips = ["127.0.0.2"]
    monkeypatch.setattr(addresses, "_interface_addresses", lambda _: list(map(ipaddress.ip_address, ips)))
    find = Mock(side_effect=itertools.cycle([ips[:1], OSError(errno.EMFILE, "Too many open files")]))
    monkeypatch.setattr(listeners.OwnAddresses, "find", find)
    watched = listeners.Listeners(["/ip4/0.0.0.0/tcp/0"])
    ips.append("127.0.0.3")
    with pytest.raises(trio.TooSlowError), trio.fail_after(60):
        await watched.wait_for_change()


async def test_private_address_that_a_tunnel_reports_is_not_trusted(monkeypatch):
    monkeypatch.setattr("swarm.peer.node.networks_of", lambda _: [ipaddress.ip_network("172.17.0.0/16")])
    async with open_peer(config("root")) as root, open_peer(config(open_tunnel=tunnel_to(root, "172.17.0.1"))) as alice:
        alice.set_root_addresses(root.id, ())
        await eventually(lambda: not alice._node.dialer._rule.select([addresses.Multiaddr("/ip4/172.17.0.2/tcp/1")]))


async def test_root_is_dialled_by_a_name_from_the_hosts_file():
    async with open_peer(config("root")) as root:
        name = root.addrs[0].replace("/ip4/127.0.0.1/", "/dns/localhost/")
        async with open_peer(config(bootstrap=(name,))) as alice:
            await eventually(lambda: alice.peers() == (root.id,))
