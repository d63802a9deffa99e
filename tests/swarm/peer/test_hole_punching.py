"""Tests for the limits on hole punches. ``tests/acceptance/test_internet.py`` punches through real routers."""

from __future__ import annotations

from collections import Counter
from types import SimpleNamespace

import pytest
import trio
from libp2p.crypto.ed25519 import create_new_key_pair

from harness.peers import LOOPBACK, seed_of
from swarm.peer.addresses import AddressRule, parse_peer_id
from swarm.peer.dialer import Dialer
from swarm.peer.hole_punching import FAILURE_BURST, FAILURE_INTERVAL_S, HolePuncher
from swarm.peer.known import KnownPeers
from swarm.peer.patches.host import build_host
from swarm.peer.reputation import Reputation
from swarm.protocol.signing import peer_id_from_seed

ROOT = parse_peer_id(peer_id_from_seed(seed_of("root")))
PEERS = [peer_id_from_seed(seed_of(f"worker {number}")) for number in range(30)]
HOUR_S = 3600


class FakeRelay:
    """A relay whose circuits never lead to a direct connection. It refuses those to departed peers."""

    def __init__(self, departed=()):
        self.departed = departed
        self.circuits = []

    async def reserve(self, relay):
        return True

    async def open_circuit(self, relay, peer):
        if str(peer) in self.departed:
            raise ConnectionError("no reservation")
        self.circuits.append(str(peer))
        await trio.sleep(5)
        closed = trio.Event()
        closed.set()
        return SimpleNamespace(event_closed=closed)


async def discover_for_an_hour(relay, peers):
    rule = AddressRule()
    dialer = Dialer("", rule=rule, reputation=Reputation(), known=KnownPeers(None), bootstrap=())
    host = build_host(create_new_key_pair(seed_of("alice")), LOOPBACK, psk=None, admission=dialer)
    host.get_network().connections[ROOT] = [SimpleNamespace()]
    puncher = HolePuncher(host, dialer, rule)
    puncher._client = relay
    await puncher.reserve(ROOT)
    with trio.move_on_after(HOUR_S):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(puncher.run)
            while True:
                for peer in peers:
                    puncher.request(peer)
                await trio.sleep(10)


async def test_a_worker_that_cannot_punch_almost_stops_trying(autojump_clock):
    relay = FakeRelay()
    await discover_for_an_hour(relay, PEERS)
    assert FAILURE_BURST < len(relay.circuits) <= FAILURE_BURST + HOUR_S / FAILURE_INTERVAL_S
    assert len(set(relay.circuits)) == len(relay.circuits), "untried peers come first"


async def test_one_unreachable_peer_is_tried_less_and_less_often(autojump_clock):
    relay = FakeRelay()
    await discover_for_an_hour(relay, PEERS[:1])
    assert 7 <= len(relay.circuits) <= 8


@pytest.mark.slow
async def test_departed_peers_do_not_use_up_the_attempts(autojump_clock):
    relay = FakeRelay(departed=PEERS[1:])
    await discover_for_an_hour(relay, PEERS)
    assert Counter(relay.circuits)[PEERS[0]] >= 7
