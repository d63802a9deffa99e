"""Tests for the validation, deduplication and ordering of announcements."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Iterator

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st
from libp2p.crypto.ed25519 import create_new_key_pair
from libp2p.crypto.keys import KeyPair
from libp2p.peer.id import ID
from libp2p.pubsub.pb import rpc_pb2

from harness.patience import TEST_TIMEOUT_S
from harness.peers import (
    TOPIC,
    announcement,
    config,
    connect,
    eventually,
    open_untrusted_host,
    seed_of,
    send_rpc,
    signed,
)
from swarm.peer.gossip import CHANNEL_CAPACITY, WINDOW, Gossip, ReplayWindow
from swarm.peer.node import Peer, open_peer
from swarm.wire import MAX_GOSSIP_BYTES

ROOT_KEY = create_new_key_pair(seed_of("root"))
ROOT = str(ID.from_pubkey(ROOT_KEY.public_key))


class Relay:
    """An untrusted host that sends arbitrary messages to alice as if it were relaying them."""

    def __init__(self, alice: Peer, host) -> None:  # type: ignore[no-untyped-def]
        self.alice = alice
        self.id = str(host.get_id())
        self._host = host
        self._seqno = 0

    async def send(self, *messages: rpc_pb2.Message) -> None:
        await send_rpc(self._host, self.alice.id, *messages)

    async def publish(self, data: bytes, *, key: KeyPair = ROOT_KEY, topic: str = TOPIC) -> None:
        self._seqno += 1
        await self.send(signed(key, data, seqno=self._seqno, topic=topic))


@contextlib.asynccontextmanager
async def open_relay() -> AsyncIterator[Relay]:
    async with open_peer(config("alice", roots=frozenset({ROOT}))) as alice, open_untrusted_host() as host:
        await connect(host, alice.addrs[0])
        yield Relay(alice, host)


async def next_seq(alice: Peer) -> int:
    with trio.fail_after(TEST_TIMEOUT_S):
        return (await alice.announcements.receive()).seq


async def test_announcements_are_delivered_in_order() -> None:
    async with open_peer(config("root")) as root:
        changes = {"roots": frozenset({root.id}), "bootstrap": root.addrs}
        async with open_peer(config("alice", **changes)) as alice:
            await eventually(lambda: root.mesh_size and alice.mesh_size)
            for seq in range(1, 21):
                await root.publish(announcement(root.id, seq=seq))

            assert [await next_seq(alice) for _ in range(20)] == list(range(1, 21))
            assert alice.gaps == 0


async def test_message_impersonating_root_is_dropped() -> None:
    mallory = create_new_key_pair(seed_of("mallory"))
    async with open_relay() as relay:
        claimed = ID.from_pubkey(ROOT_KEY.public_key).to_bytes()
        await relay.send(signed(mallory, announcement(ROOT), seqno=1, origin=claimed))
        await relay.publish(announcement(ROOT), key=mallory)  # names the root, but is signed by mallory
        await eventually(lambda: relay.alice.refused)
        await relay.publish(announcement(ROOT, seq=7))

        assert await next_seq(relay.alice) == 7


async def test_replayed_message_is_dropped() -> None:
    async with open_relay() as relay:
        await relay.publish(announcement(ROOT, seq=1))
        await relay.publish(announcement(ROOT, seq=1))  # the same payload with a new pubsub seqno
        await eventually(lambda: relay.alice.refused == 1)
        await relay.publish(announcement(ROOT, epoch=0, seq=9))  # from an earlier epoch
        await eventually(lambda: relay.alice.refused == 2)
        await relay.publish(announcement(ROOT, seq=2))

        assert [await next_seq(relay.alice) for _ in range(2)] == [1, 2]


async def test_oversized_message_is_dropped() -> None:
    async with open_relay() as relay:
        big = announcement(ROOT, seq=1)
        await relay.publish(big[:-1] + b" " * (MAX_GOSSIP_BYTES - len(big) + 1) + b"}")
        await eventually(lambda: relay.alice.refused)
        await relay.publish(announcement(ROOT, seq=2))

        assert await next_seq(relay.alice) == 2


@pytest.mark.parametrize(
    "data",
    [b"", b"\xff\xfe", b"{}", b"[]", b'{"v":0}', b"[" * 50_000, announcement(ROOT).replace(b'"seq":1', b'"seq":-1')],
)
async def test_malformed_message_from_root_is_dropped(data: bytes) -> None:
    async with open_relay() as relay:
        await relay.publish(data)
        await eventually(lambda: relay.alice.refused)
        await relay.publish(announcement(ROOT, seq=2))

        assert await next_seq(relay.alice) == 2


async def test_message_with_two_topics_is_dropped() -> None:
    async with open_relay() as relay:
        message = rpc_pb2.Message(
            data=announcement(ROOT), topicIDs=[TOPIC, "/other"], from_id=ID.from_string(ROOT).to_bytes(), seqno=bytes(8)
        )
        message.signature = ROOT_KEY.private_key.sign(b"libp2p-pubsub:" + message.SerializeToString())
        await relay.send(message)
        await eventually(lambda: relay.alice.refused)


async def test_late_message_is_relayed_but_not_delivered() -> None:
    async with open_relay() as relay:
        await relay.publish(announcement(ROOT, seq=5))
        assert await next_seq(relay.alice) == 5
        await relay.publish(announcement(ROOT, seq=4))
        await relay.publish(announcement(ROOT, seq=6))

        assert await next_seq(relay.alice) == 6
        assert relay.alice.refused == 0


async def test_duplicate_from_second_peer_is_ignored_without_penalty() -> None:
    async with open_relay() as relay, open_untrusted_host() as other:
        await connect(other, relay.alice.addrs[0])
        first = signed(ROOT_KEY, announcement(ROOT, seq=1), seqno=1)
        await relay.send(first)
        await send_rpc(other, relay.alice.id, first)
        await relay.send(signed(ROOT_KEY, announcement(ROOT, seq=2), seqno=2))

        assert [await next_seq(relay.alice) for _ in range(2)] == [1, 2]
        assert relay.alice.refused == 0


async def test_sequence_gap_and_new_epoch_are_counted() -> None:
    async with open_relay() as relay:
        for epoch, seq in ((1, 1), (1, 2), (1, 5), (1, 6), (2, 1), (2, 2)):
            await relay.publish(announcement(ROOT, epoch=epoch, seq=seq))
            assert await next_seq(relay.alice) == seq

        assert relay.alice.gaps == 2


@pytest.mark.slow
async def test_full_channel_drops_oldest_and_counts_gaps() -> None:
    async with open_peer(config("root")) as root:
        changes = {"roots": frozenset({root.id}), "bootstrap": root.addrs}
        async with open_peer(config("alice", **changes)) as alice:
            await eventually(lambda: root.mesh_size and alice.mesh_size)
            last = CHANNEL_CAPACITY + 50
            for seq in range(1, last + 1):
                await root.publish(announcement(root.id, seq=seq))
            await eventually(lambda: alice.gaps == 50)

            assert await next_seq(alice) == 51
            assert alice.announcements.statistics().current_buffer_used == CHANNEL_CAPACITY - 1


async def test_set_roots_replaces_trusted_roots() -> None:
    other_key = create_new_key_pair(seed_of("second root"))
    other = str(ID.from_pubkey(other_key.public_key))
    async with open_relay() as relay:
        relay.alice.set_roots(frozenset({other}))
        await relay.publish(announcement(ROOT, seq=1))
        await eventually(lambda: relay.alice.refused == 1)
        await relay.publish(announcement(other, seq=2), key=other_key)

        assert await next_seq(relay.alice) == 2


@pytest.mark.slow
async def test_flood_of_forgeries_blocks_sender() -> None:
    mallory = create_new_key_pair(seed_of("mallory"))
    async with open_relay() as relay:
        forgeries = [signed(mallory, announcement(ROOT, seq=n), seqno=n) for n in range(1, 600)]
        await relay.send(*forgeries)
        await eventually(lambda: relay.alice.blocked)

        assert relay.alice.blocked == {relay.id}
        await eventually(lambda: relay.id not in relay.alice.peers())


@pytest.mark.slow
async def test_few_rejected_messages_do_not_block_relay() -> None:
    unknown_root = create_new_key_pair(seed_of("a root we don't know yet"))
    async with open_relay() as relay:
        for seq in range(1, 101):
            await relay.publish(announcement(ROOT, seq=seq), key=unknown_root)
        await eventually(lambda: relay.alice.refused == 100)

        assert not relay.alice.blocked


# Replay window

positions = st.tuples(st.integers(0, 3), st.integers(0, 3 * WINDOW))


@given(st.lists(positions, max_size=60))
def test_no_position_is_admitted_twice(received: list[tuple[int, int]]) -> None:
    window = ReplayWindow()
    admitted = [position for position in received if window.admit(*position)]

    assert len(admitted) == len(set(admitted))


@given(st.permutations(range(20)), st.integers(0, 2**62))
def test_any_order_within_the_window_is_admitted(order: list[int], start: int) -> None:
    window = ReplayWindow()

    assert all(window.admit(1, start + n) for n in order)


@given(st.lists(positions, min_size=1, max_size=60))
def test_newest_position_is_always_admitted(received: list[tuple[int, int]]) -> None:
    window = ReplayWindow()
    for position in received:
        window.admit(*position)
    epoch, seq = max(received)

    assert window.admit(epoch, seq + 1)
    assert window.admit(epoch + 1, 0)


def test_earlier_term_is_rejected_despite_later_epoch() -> None:
    window = ReplayWindow()

    assert window.admit(1, 7, term=1)
    assert not window.admit(2, 1)
    assert window.admit(1, 8, term=1)


def test_position_older_than_window_is_rejected() -> None:
    window = ReplayWindow()
    window.admit(1, WINDOW)

    assert not window.admit(1, 0)
    assert window.admit(1, 1)


def _messages() -> Iterator[st.SearchStrategy[bytes]]:
    yield st.binary(max_size=200)
    yield st.text(max_size=200).map(lambda text: text.encode("utf-8", "surrogatepass"))


@given(
    data=st.one_of(*_messages()),
    origin=st.binary(max_size=50),
    topics=st.lists(st.text(max_size=10), max_size=3),
    forwarder=st.binary(max_size=50),
)
def test_the_validator_never_raises(data: bytes, origin: bytes, topics: list[str], forwarder: bytes) -> None:
    gossip = Gossip(ID(b"me"), TOPIC, frozenset({ROOT}))
    try:
        for sender in (origin, ID.from_string(ROOT).to_bytes()):
            message = rpc_pb2.Message(data=data, topicIDs=topics, from_id=sender)
            assert gossip.validate(ID(forwarder), message) is False
    finally:
        gossip.close()
