"""Tests that pubsub keeps delivering across reconnects and clock changes."""

from __future__ import annotations

import contextlib

import pytest
import trio
from libp2p.abc import INetConn
from libp2p.custom_types import TProtocol
from libp2p.host.basic_host import BasicHost
from libp2p.peer.envelope import seal_record
from libp2p.peer.id import ID
from libp2p.peer.peer_record import PeerRecord
from multiaddr import Multiaddr

from harness.patience import TEST_TIMEOUT_S
from harness.peers import TOPIC, connect, eventually, open_pubsub
from swarm.peer.patches.pubsub import MESH_PROTOCOL, HardenedPubsub


def connections(host: BasicHost, peer: ID) -> list[INetConn]:
    conns: list[INetConn] = host.get_network().connections.get(peer, [])
    return conns


async def connect_once_more(host: BasicHost, other: BasicHost) -> None:
    """Open a second connection, as happens when two peers dial each other simultaneously."""
    address = Multiaddr(str(other.get_addrs()[0]).partition("/p2p/")[0])
    await host.get_network()._dial_addr_single_attempt(address, other.get_id())  # type: ignore[attr-defined]


def pubsub_connection(host: BasicHost, pubsub: HardenedPubsub, peer: ID) -> INetConn:
    """Return the connection that carries the outbound pubsub stream."""
    muxed = pubsub.peers[peer].muxed_conn
    return next(conn for conn in connections(host, peer) if conn.muxed_conn is muxed)


@pytest.mark.parametrize("closed_by", ["root", "worker"])
async def test_closing_one_of_two_connections_loses_no_messages(closed_by: str) -> None:
    async with open_pubsub("root") as (root, root_pubsub, router), open_pubsub("worker") as (worker, worker_pubsub, _):
        subscription = await worker_pubsub.subscribe(TOPIC)
        root_id, worker_id = root.get_id(), worker.get_id()
        await connect(root, worker)
        await eventually(lambda: worker_id in router.mesh[TOPIC] and root_id in worker_pubsub.peers)
        await connect_once_more(worker, root)
        await eventually(lambda: len(connections(root, worker_id)) == 2)

        if closed_by == "root":
            await pubsub_connection(root, root_pubsub, worker_id).close()
        else:
            await pubsub_connection(worker, worker_pubsub, root_id).close()
        await eventually(lambda: len(connections(root, worker_id)) == len(connections(worker, root_id)) == 1)
        for message in (b"first", b"second"):
            await root_pubsub.publish(TOPIC, message)
            with trio.fail_after(TEST_TIMEOUT_S):
                assert (await subscription.get()).data == message


async def test_messages_do_not_accumulate_for_unsubscribed_peer() -> None:
    async with open_pubsub("root") as (root, pubsub, router), open_pubsub("deaf", subscribe=False) as (bob, _, _):
        await connect(root, bob)
        await eventually(lambda: bob.get_id() in pubsub.peers)
        for n in range(20):
            await pubsub.publish(TOPIC, b"%d" % n)

        assert len(router._pending_messages[bob.get_id()]) <= 1


async def test_messages_are_delivered_after_sender_clock_is_set_back() -> None:
    async with open_pubsub("root") as (root, root_pubsub, router), open_pubsub("worker") as (worker, worker_pubsub, _):
        subscription = await worker_pubsub.subscribe(TOPIC)
        await connect(root, worker)
        await eventually(lambda: worker.get_id() in router.mesh[TOPIC])
        before = PeerRecord(peer_id=root.get_id(), addrs=root.get_addrs(), seq=2**62)  # a century ahead
        assert worker.get_peerstore().consume_peer_record(seal_record(before, root.get_private_key()), 7200)

        await root_pubsub.publish(TOPIC, b"news")
        with trio.fail_after(TEST_TIMEOUT_S):
            assert (await subscription.get()).data == b"news"


@pytest.mark.parametrize("is_relayed", [False, True])
async def test_every_peer_of_a_hub_receives_messages_after_being_pruned(is_relayed: bool) -> None:
    async with contextlib.AsyncExitStack() as stack:
        hub, hub_pubsub, router = await stack.enter_async_context(open_pubsub())
        nodes = [await stack.enter_async_context(open_pubsub()) for _ in range(3)]
        for host, _, _ in nodes:
            await connect(host, hub)
        await eventually(lambda: all(hub.get_id() in other.mesh[TOPIC] for _, _, other in nodes))
        await eventually(lambda: len(router.mesh[TOPIC]) == len(nodes))
        (_, neighbour_pubsub, _), *pruned = nodes
        for _, _, other in pruned:
            other.mesh[TOPIC].clear()
            other._add_back_off(hub.get_id(), TOPIC, False)
            await other.emit_prune(TOPIC, hub.get_id(), False, False)
        await eventually(lambda: len(router.mesh[TOPIC]) == 1)
        subscriptions = [await pubsub.subscribe(TOPIC) for _, pubsub, _ in pruned]

        if is_relayed:
            await neighbour_pubsub.publish(TOPIC, b"news")
        else:
            router.gossip_heartbeat = dict  # type: ignore[assignment]  # a publisher needs no heartbeat
            await hub_pubsub.publish(TOPIC, b"news")
        with trio.fail_after(TEST_TIMEOUT_S):
            assert [(await subscription.get()).data for subscription in subscriptions] == [b"news"] * len(pruned)


async def test_heartbeat_does_not_graft_peers_into_a_sufficient_mesh() -> None:
    async with open_pubsub() as (_, pubsub, router):
        peers = [ID(b"\x00\x02%02d" % n) for n in range(16)]
        pubsub.peer_topics[TOPIC] = set(peers)
        for peer in peers:
            router.add_peer(peer, TProtocol(MESH_PROTOCOL))
        router.mesh[TOPIC] = set(peers[: router.degree_low])

        assert router.mesh_heartbeat() == ({}, {})
