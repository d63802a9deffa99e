"""Tests for the relay's admission and limits."""

from __future__ import annotations

import contextlib

import attrs
import pytest
import trio
from libp2p.host.basic_host import BasicHost
from libp2p.network.stream.exceptions import StreamReset
from libp2p.relay.circuit_v2.exceptions import RelayConnectionError
from libp2p.relay.circuit_v2.pb.circuit_pb2 import HopMessage, PeerId
from libp2p.relay.circuit_v2.protocol import PROTOCOL_ID
from libp2p.relay.circuit_v2.utils import read_delimited_msg, write_delimited_msg

from harness.peers import connect, eventually, open_host
from swarm.peer.patches import relay as relay_module
from swarm.peer.patches.host import is_circuit
from swarm.peer.patches.relay import CIRCUIT_BYTES, Relay, RelayClient


@attrs.frozen
class Member:
    host: BasicHost
    client: RelayClient

    @property
    def id(self):
        return self.host.get_id()


@contextlib.asynccontextmanager
async def open_relay(*, psk=None):
    """Yield a relay, the enrolled peer IDs, and three enrolled peers with reservations."""
    enrolled = set()

    async def is_member(peer_id):
        return peer_id in enrolled

    async def hold(circuit):
        await circuit.event_closed.wait()

    async with contextlib.AsyncExitStack() as stack:
        root = await stack.enter_async_context(open_host(psk=psk))
        relay = Relay(root, is_member)
        members = []
        for _ in range(3):
            host = await stack.enter_async_context(open_host(psk=psk))
            members.append(Member(host, RelayClient(host, hold)))
            enrolled.add(str(host.get_id()))
            await connect(host, root)
            assert await members[-1].client.reserve(root.get_id())
        yield relay, enrolled, members


@pytest.mark.parametrize("psk", [None, b"k" * 32], ids=["open", "private"])
async def test_closing_a_circuit_frees_it_and_leaves_the_others_open(psk):
    async with open_relay(psk=psk) as (relay, _, (alice, bob, carol)):
        root = relay.host.get_id()
        first = await alice.client.open_circuit(root, bob.id)
        second = await carol.client.open_circuit(root, bob.id)
        assert is_circuit(first)
        await first.close()
        await eventually(lambda: relay._circuits == [(carol.id, bob.id)])
        await carol.host.new_stream(bob.id, ["/ipfs/ping/1.0.0"])
        assert not second.is_closed


async def test_only_enrolled_peers_are_relayed():
    async with open_relay() as (relay, enrolled, (alice, bob, _)):
        root = relay.host.get_id()
        enrolled.remove(str(alice.id))
        assert not await alice.client.reserve(root)
        for source, destination in [(alice, bob), (bob, alice)]:
            with pytest.raises(RelayConnectionError) as error:
                await source.client.open_circuit(root, destination.id)
            assert error.value.status_code.name == "PERMISSION_DENIED"


async def test_a_peer_cannot_reserve_for_another():
    async with open_relay() as (relay, _, (alice, *_)), open_host() as other:
        stream = await alice.host.new_stream(relay.host.get_id(), [PROTOCOL_ID])
        await write_delimited_msg(
            stream, HopMessage(type=HopMessage.RESERVE, peer=PeerId(id=other.get_id().to_bytes()))
        )
        await read_delimited_msg(stream, HopMessage)
        assert other.get_id() not in relay.resource_manager._reservations


async def test_a_worker_accepts_circuits_only_from_its_relays():
    async with open_relay() as (relay, _, (alice, bob, _)):
        bob.client._relays.clear()
        with pytest.raises((RelayConnectionError, StreamReset)):
            await alice.client.open_circuit(relay.host.get_id(), bob.id)


@pytest.mark.parametrize("limit", ["MAX_CIRCUITS", "MAX_CIRCUITS_PER_PEER"])
async def test_circuits_are_limited_in_number(monkeypatch, limit):
    monkeypatch.setattr(relay_module, limit, 1)
    async with open_relay() as (relay, _, (alice, bob, carol)):
        await alice.client.open_circuit(relay.host.get_id(), bob.id)
        with pytest.raises(RelayConnectionError) as error:
            await alice.client.open_circuit(relay.host.get_id(), carol.id)
        assert error.value.status_code.name == "RESOURCE_LIMIT_EXCEEDED"


async def test_a_silent_circuit_ends_at_its_time_limit(monkeypatch):
    monkeypatch.setattr(relay_module, "CIRCUIT_S", 2)
    async with open_relay() as (relay, _, (alice, bob, _)):
        circuit = await alice.client.open_circuit(relay.host.get_id(), bob.id)
        await eventually(lambda: circuit.is_closed and not relay._circuits, within_s=8)  # before any health check


async def test_a_circuit_ends_at_its_byte_limit():
    received = bytearray()

    async def receive(stream):
        while True:
            received.extend(await stream.read(CIRCUIT_BYTES))

    async with open_relay() as (relay, _, (alice, bob, _)):
        bob.host.set_stream_handler("/test/1", receive)
        circuit = await alice.client.open_circuit(relay.host.get_id(), bob.id)
        stream = await alice.host.new_stream(bob.id, ["/test/1"])
        await stream.write(bytes(CIRCUIT_BYTES // 2))
        await eventually(lambda: len(received) == CIRCUIT_BYTES // 2)
        await stream.write(bytes(CIRCUIT_BYTES // 2))
        with trio.fail_after(relay_module.CIRCUIT_S / 2):
            await circuit.event_closed.wait()
        assert len(received) < CIRCUIT_BYTES
