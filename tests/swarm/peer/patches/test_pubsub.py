"""Whoever is connected hears what is published, however connections come and go, and whatever a clock says."""

from __future__ import annotations

import pytest
import trio
from libp2p.abc import INetConn
from libp2p.host.basic_host import BasicHost
from libp2p.peer.envelope import seal_record
from libp2p.peer.id import ID
from libp2p.peer.peer_record import PeerRecord
from multiaddr import Multiaddr

from swarm.peer.patches.pubsub import HardenedPubsub
from tests.patience import TEST_TIMEOUT_S
from tests.swarm.peer.harness import TOPIC, connect, eventually, open_pubsub


def connections(host: BasicHost, peer: ID) -> list[INetConn]:
    found: list[INetConn] = host.get_network().connections.get(peer, [])
    return found


async def connect_once_more(one: BasicHost, other: BasicHost) -> None:
    """Make another connection, as two have that dialled one another at once."""
    address = Multiaddr(str(other.get_addrs()[0]).partition("/p2p/")[0])
    await one.get_network()._dial_addr_single_attempt(address, other.get_id())  # type: ignore[attr-defined]


def carrier(host: BasicHost, pubsub: HardenedPubsub, peer: ID) -> INetConn:
    """The connection that what we publish takes."""
    muxed = pubsub.peers[peer].muxed_conn
    return next(one for one in connections(host, peer) if one.muxed_conn is muxed)


@pytest.mark.parametrize("who_closes", ["the root", "the worker"])
async def test_one_of_two_connections_may_close_and_nothing_is_lost(who_closes: str) -> None:
    async with open_pubsub("root") as (root, root_pubsub, router), open_pubsub("worker") as (worker, worker_pubsub, _):
        heard = await worker_pubsub.subscribe(TOPIC)
        root_id, worker_id = root.get_id(), worker.get_id()
        await connect(root, worker)
        await eventually(lambda: worker_id in router.mesh[TOPIC] and root_id in worker_pubsub.peers)
        await connect_once_more(worker, root)
        await eventually(lambda: len(connections(root, worker_id)) == 2)

        if who_closes == "the root":
            await carrier(root, root_pubsub, worker_id).close()
        else:
            await carrier(worker, worker_pubsub, root_id).close()
        await eventually(lambda: len(connections(root, worker_id)) == len(connections(worker, root_id)) == 1)
        for message in (b"first", b"second"):
            await root_pubsub.publish(TOPIC, message)
            with trio.fail_after(TEST_TIMEOUT_S):
                assert (await heard.get()).data == message


async def test_nothing_is_kept_for_a_peer_that_doesnt_listen() -> None:
    async with open_pubsub("root") as (root, pubsub, router), open_pubsub("deaf", subscribe=False) as (deaf, _, _):
        await connect(root, deaf)
        await eventually(lambda: deaf.get_id() in pubsub.peers)
        for n in range(20):
            await pubsub.publish(TOPIC, b"%d" % n)

        assert len(router._pending_messages[deaf.get_id()]) <= 1


async def test_a_peer_whose_clock_was_set_back_is_heard() -> None:
    async with open_pubsub("root") as (root, root_pubsub, router), open_pubsub("worker") as (worker, worker_pubsub, _):
        heard = await worker_pubsub.subscribe(TOPIC)
        await connect(root, worker)
        await eventually(lambda: worker.get_id() in router.mesh[TOPIC])
        before = PeerRecord(peer_id=root.get_id(), addrs=root.get_addrs(), seq=2**62)  # a century ahead
        assert worker.get_peerstore().consume_peer_record(seal_record(before, root.get_private_key()), 7200)

        await root_pubsub.publish(TOPIC, b"news")
        with trio.fail_after(TEST_TIMEOUT_S):
            assert (await heard.get()).data == b"news"
