"""Tests for the DHT's resource limits."""

from __future__ import annotations

import contextlib
import time

import pytest
import trio
from libp2p.abc import IHost, INetStream
from libp2p.custom_types import TProtocol
from libp2p.host.basic_host import BasicHost
from libp2p.host.exceptions import StreamFailure
from libp2p.kad_dht.pb.kademlia_pb2 import Message
from libp2p.network.stream.exceptions import StreamError
from libp2p.peer.id import ID
from libp2p.peer.peerinfo import PeerInfo
from libp2p.utils.varint import encode_varint_prefixed, read_varint_prefixed_bytes_limited
from multiaddr import Multiaddr

from harness.patience import TEST_TIMEOUT_S
from harness.peers import connect, eventually, open_host, open_untrusted_host
from swarm.peer.patches import dht as dht_patches
from swarm.peer.patches.dht import (
    IDLE_S,
    KAD_PROTOCOL,
    MAX_CLOSER,
    MAX_PROVIDER_ADDRESSES,
    MAX_PROVIDERS_SENT,
    MAX_STREAMS_PER_PEER,
    PROVIDE_FANOUT,
    REQUEST_BURST,
    REQUESTS_PER_S,
    build_dht,
)

KEY = b"\x12\x20" + bytes(32)
PING = Message(type=Message.MessageType.PING).SerializeToString()


async def send_requests(client: IHost, victim: BasicHost, *requests: bytes) -> list[Message]:
    """Send requests on one stream and return the responses."""
    stream = await client.new_stream(victim.get_id(), [TProtocol(KAD_PROTOCOL)])
    responses = []
    for request in requests:
        await stream.write(encode_varint_prefixed(request))
        if Message.FromString(request).type != Message.MessageType.ADD_PROVIDER:
            responses.append(Message.FromString(await read_varint_prefixed_bytes_limited(stream, 1024 * 1024)))
    await stream.close()
    return responses


async def test_provider_record_gets_no_reply_and_its_addresses_are_limited() -> None:
    async with open_host() as alice, open_untrusted_host() as mallory:
        dht = build_dht(alice)
        await connect(mallory, alice)
        record = Message(type=Message.MessageType.ADD_PROVIDER, key=KEY)
        provider = record.providerPeers.add(id=mallory.get_id().to_bytes())
        provider.addrs.append(Multiaddr("/dns4/" + ".".join(["a" * 60] * 3) + "/tcp/1").to_bytes())
        provider.addrs.extend(Multiaddr(f"/ip4/10.0.{n // 250}.{n % 250}/tcp/1").to_bytes() for n in range(1000))
        with trio.fail_after(TEST_TIMEOUT_S):
            (response,) = await send_requests(mallory, alice, record.SerializeToString(), PING)

        assert response.type == Message.MessageType.PING  # a reply to the record would have arrived first
        (stored,) = dht.provider_store.get_providers(KEY)
        assert len(stored.addrs) == MAX_PROVIDER_ADDRESSES
        assert not any("dns4" in str(address) for address in stored.addrs)


async def test_response_contains_random_sample_of_providers() -> None:
    async with open_host() as alice, open_untrusted_host() as mallory:
        dht = build_dht(alice)
        providers = [PeerInfo(ID(b"\x00\x02%02d" % n), [Multiaddr("/ip4/10.0.0.1/tcp/1")]) for n in range(99)]
        providers += [PeerInfo(ID(b"\x00\x03%03d" % n), [Multiaddr("/ip4/10.0.0.1/tcp/1")]) for n in range(200)]
        for provider in providers:
            dht.provider_store.add_provider(KEY, provider)
        await connect(mallory, alice)
        request = Message(type=Message.MessageType.GET_PROVIDERS, key=KEY).SerializeToString()
        with trio.fail_after(TEST_TIMEOUT_S):
            first, second = await send_requests(mallory, alice, request, request)

        assert len(first.providerPeers) == len(second.providerPeers) == MAX_PROVIDERS_SENT
        assert {peer.id for peer in first.providerPeers} != {peer.id for peer in second.providerPeers}


async def test_record_limit_does_not_evict_local_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dht_patches, "MAX_PROVIDER_RECORDS", 10)
    async with open_host() as alice:
        store = build_dht(alice).provider_store
        store.providing_keys.add(b"ours")
        for key in (b"ours", b"first", b"second", b"third"):
            for n in range(4):
                store.add_provider(key, PeerInfo(ID(b"\x00\x01%d" % n), [Multiaddr("/ip4/10.0.0.1/tcp/1")]))

        assert set(store.providers) == {b"ours", b"third"}


async def test_oversized_request_closes_stream() -> None:
    async with open_host() as alice, open_untrusted_host() as mallory:
        build_dht(alice)
        await connect(mallory, alice)
        with trio.fail_after(TEST_TIMEOUT_S):
            (response,) = await send_requests(mallory, alice, PING)
            assert response.type == Message.MessageType.PING
            with pytest.raises(StreamError):
                await send_requests(mallory, alice, Message(key=bytes(100_000)).SerializeToString())


async def test_idle_streams_do_not_lock_out_other_peers() -> None:
    async with open_host() as alice, open_untrusted_host() as mallory, open_untrusted_host() as bob:
        dht = build_dht(alice)
        await connect(mallory, alice)
        await connect(bob, alice)
        for _ in range(30):
            with contextlib.suppress(StreamFailure):  # most are reset at once
                await mallory.new_stream(alice.get_id(), [TProtocol(KAD_PROTOCOL)])
        await eventually(lambda: dht._streams[mallory.get_id()] == MAX_STREAMS_PER_PEER)
        with trio.fail_after(TEST_TIMEOUT_S):
            assert await send_requests(bob, alice, PING)


@pytest.mark.slow
async def test_requests_are_rate_limited() -> None:
    async with open_host() as alice, open_untrusted_host() as mallory:
        build_dht(alice)
        await connect(mallory, alice)
        requests = 2 * int(REQUEST_BURST)
        started_at = time.monotonic()
        with trio.fail_after(TEST_TIMEOUT_S):
            await send_requests(mallory, alice, *[PING] * requests)

        assert time.monotonic() - started_at >= (requests - REQUEST_BURST) / REQUESTS_PER_S - 0.1


async def test_idle_stream_is_closed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(dht_patches, "IDLE_S", 0.1)
    assert IDLE_S > 10
    async with open_host() as alice, open_untrusted_host() as mallory:
        dht = build_dht(alice)
        await connect(mallory, alice)
        await mallory.new_stream(alice.get_id(), [TProtocol(KAD_PROTOCOL)])
        await eventually(lambda: not dht._streams)


async def test_peer_list_in_response_is_truncated() -> None:
    async with open_host() as alice, open_untrusted_host() as mallory:
        dht = build_dht(alice)

        async def response(stream: INetStream) -> None:
            await read_varint_prefixed_bytes_limited(stream, 100_000)
            many = Message(type=Message.MessageType.FIND_NODE)
            for n in range(5000):
                many.closerPeers.add(id=b"\x00\x04%04d" % n, addrs=[Multiaddr("/ip4/192.0.2.1/tcp/1").to_bytes()])
            await stream.write(encode_varint_prefixed(many.SerializeToString()))

        mallory.set_stream_handler(TProtocol(KAD_PROTOCOL), response)
        await connect(alice, mallory)
        with trio.fail_after(TEST_TIMEOUT_S):
            closest = await dht.peer_routing._query_peer_for_closest(mallory.get_id(), KEY)

        assert len(closest) == MAX_CLOSER
        assert len(alice.get_peerstore().peer_ids()) < MAX_CLOSER + 5


async def test_provide_nearby_notifies_closest_servers_and_stores_locally() -> None:
    near = [ID(b"\x00\x04%04d" % n) for n in range(20)]
    notified: list[ID] = []

    async def send(peer: ID, _: bytes) -> bool:
        notified.append(peer)
        return True

    async with open_host() as alice:
        dht = build_dht(alice)
        store = dht.provider_store
        dht.routing_table.find_local_closest_peers = lambda *_: near  # type: ignore[method-assign]
        store._send_add_provider = send  # type: ignore[method-assign]
        assert await dht.provide_nearby(KEY)

        assert set(notified) == set(near[:PROVIDE_FANOUT])
        assert [provider.peer_id for provider in store.get_providers(KEY)] == [alice.get_id()]
        dht.stop_providing(KEY)
        assert store.get_providers(KEY) == []
        assert KEY not in store.providing_keys


async def test_provide_nearby_returns_false_without_servers() -> None:
    async with open_host() as alice:
        assert not await build_dht(alice).provide_nearby(KEY)


async def test_full_bucket_keeps_connected_peer_without_a_ping() -> None:
    async with open_host() as alice, open_host() as bob:
        bob.remove_stream_handler(TProtocol("/ipfs/ping/1.0.0"))
        await connect(alice, bob)
        (bucket,) = build_dht(alice).routing_table.buckets
        bucket.bucket_size = 1
        await bucket.add_peer(PeerInfo(bob.get_id(), []))

        assert not await bucket.add_peer(PeerInfo(ID(b"\x00\x01a"), []))
        assert bucket.peer_ids() == [bob.get_id()]
