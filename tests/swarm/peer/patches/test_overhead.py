"""Tests that the patches for CPU use keep py-libp2p's behaviour."""

from __future__ import annotations

import trio
from libp2p.network.health import monitor
from libp2p.peer.peerstore import env_to_send_in_RPC
from libp2p.pubsub.pb.rpc_pb2 import RPC
from libp2p.pubsub.utils import maybe_consume_signed_record
from multiaddr import Multiaddr
from trio.testing import wait_all_tasks_blocked

from harness.patience import TEST_TIMEOUT_S
from harness.peers import connect, open_host, open_untrusted_host
from swarm.peer.patches.overhead import EagerLock


async def test_lock_admits_one_task_at_a_time() -> None:
    lock, entered = EagerLock(), trio.Event()

    async def enter() -> None:
        async with lock:
            entered.set()

    async with trio.open_nursery() as nursery, lock:
        nursery.start_soon(enter)
        await wait_all_tasks_blocked()
        assert not entered.is_set()
    assert entered.is_set()


async def test_health_check_passes_until_the_connection_closes() -> None:
    async with open_host() as alice, open_untrusted_host() as bob:
        await connect(alice, bob)
        (connection,) = alice.get_network().get_connections(bob.get_id())
        for _ in range(2):
            assert (await monitor.ping_connection(connection, ping_timeout=TEST_TIMEOUT_S)).success

        await connection.close()
        assert not (await monitor.ping_connection(connection, ping_timeout=0.01)).success


async def test_cached_record_is_refused_if_altered_or_sent_by_another_peer() -> None:
    async with open_host() as alice, open_host() as bob:
        record, _ = env_to_send_in_RPC(bob)
        altered = record[:-1] + bytes([record[-1] ^ 1])

        assert maybe_consume_signed_record(RPC(senderRecord=record), alice, bob.get_id())
        assert not maybe_consume_signed_record(RPC(senderRecord=altered), alice, bob.get_id())
        assert not maybe_consume_signed_record(RPC(senderRecord=record), bob, alice.get_id())


async def test_addresses_follow_the_listeners() -> None:
    async with open_host() as alice:
        (address,) = alice.get_addrs()
        await alice.get_network().listen(Multiaddr("/ip4/127.0.0.2/tcp/0"))

        assert address in alice.get_addrs()
        assert len(alice.get_addrs()) == 2
