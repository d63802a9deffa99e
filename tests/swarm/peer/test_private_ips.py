"""Tests for the private addresses that a root tells its workers."""

from __future__ import annotations

import contextlib
import ipaddress

import pytest
from multiaddr import Multiaddr

from harness.peers import config, connect, eventually, open_host
from swarm.cli.worker.display import describe_out_of_reach
from swarm.peer.node import open_peer
from swarm.peer.private_ips import fetch_private_ips
from swarm.worker.status import WorkerStatus
from tests.swarm.peer.test_uplink import ROUTER, tunnel_to

SEEN_AT = {
    "alice": "10.128.0.2",
    "bob": "10.128.0.3",
    "same proxy as alice": "10.128.0.2",
    "stranger": "10.128.0.4",
    "public": ROUTER,
    "loopback": "127.0.0.1",
}


@pytest.mark.slow
async def test_root_tells_only_private_members_about_other_private_members():
    peers = {}

    async def is_member(peer_id):
        return peer_id != peers["stranger"].id

    async with contextlib.AsyncExitStack() as stack:
        root = await stack.enter_async_context(open_peer(config("root", relay_for=is_member)))
        for name, ip in SEEN_AT.items():
            peers[name] = await stack.enter_async_context(open_peer(config(open_tunnel=tunnel_to(root, ip))))
            peers[name].set_root_addresses(root.id, ())
        await eventually(lambda: len(root.peers()) == len(peers) and all(peer.peers() for peer in peers.values()))

        async def ask(name):
            return await fetch_private_ips(peers[name]._node.host, root.id, [peer.id for peer in peers.values()])

        assert await ask("alice") == {peers["bob"].id: ipaddress.ip_address(SEEN_AT["bob"])}
        for name in ("stranger", "public", "loopback"):
            assert await ask(name) == {}


async def test_root_of_an_earlier_release_vouches_for_nothing():
    async with open_host() as root, open_host() as alice:
        await connect(alice, root)
        assert await fetch_private_ips(alice, str(root.get_id()), [str(alice.get_id())]) == {}


async def test_status_counts_the_workers_that_may_not_be_dialled():
    async with open_peer(config()) as alice, open_peer(config()) as bob, open_peer(config()) as carol:
        found = [(bob.id, [Multiaddr("/ip4/10.128.0.3/tcp/4001")]), (carol.id, list(map(Multiaddr, carol.addrs)))]
        await alice._node.dialer.review_addresses(alice._node.host, found)
        status = WorkerStatus(peers_out_of_reach=alice.count_out_of_reach())
        assert describe_out_of_reach(status).startswith("Not dialling 1 worker whose private address")

        assert await bob.dial(alice.addrs[0])
        await eventually(lambda: alice.count_out_of_reach() == 0)
