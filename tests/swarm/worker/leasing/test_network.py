"""A worker's reports about the peer-to-peer network."""

from __future__ import annotations

from typing import Any

import msgspec

from swarm.protocol.poll import PollRequest
from swarm.wire.network import HOLE_PUNCH, MAX_REPORTED_PEERS, WEBSOCKET, Arrivals
from swarm.worker.leasing.state_machine import HEARTBEAT_S
from swarm.worker.p2p import select_peers
from tests.swarm.worker.leasing.test_leasing import Harness, announcement, grant, task_id

BOB = "12D3KooWQYhTNQdmr3ArTeUHRYzFg94BKyTkoWBDWez9kSCVe2Xo"
PEERS: dict[str, tuple[str, ...]] = {BOB: ("dht",)}


def heartbeat(worker: Harness, **response: Any) -> PollRequest:
    worker.advance(HEARTBEAT_S)
    return worker.exchange(**response)[0]


def test_peers_are_sent_when_they_change_and_after_reconnecting() -> None:
    alice = Harness()
    alice.machine.network.peers = PEERS
    assert [heartbeat(alice).peers for _ in range(3)] == [PEERS, None, None]

    alice.machine.network.peers = {}
    assert alice.is_idle()
    assert [heartbeat(alice).peers for _ in range(2)] == [{}, None]

    alice.machine.reconnected()
    assert [heartbeat(alice).peers for _ in range(3)] == [{}, None, None]


def test_transports_are_sent_when_they_change_and_after_reconnecting() -> None:
    alice = Harness()
    alice.machine.network.peers = PEERS
    alice.machine.network.transports = {BOB: WEBSOCKET}
    assert [heartbeat(alice).transports for _ in range(2)] == [{BOB: WEBSOCKET}, None]

    alice.machine.network.transports = {BOB: HOLE_PUNCH}
    assert [heartbeat(alice).transports for _ in range(2)] == [{BOB: HOLE_PUNCH}, None]

    alice.machine.reconnected()
    assert [heartbeat(alice).transports for _ in range(3)] == [{BOB: HOLE_PUNCH}, None, None]


def test_task_from_a_wake_up_does_not_count_as_gossip() -> None:
    alice = Harness()
    alice.exchange()
    alice.machine.timer.announced(announcement(1), alice.now)
    alice.machine.timer.wake_up([task_id(2)], alice.now)
    vias = {1: "offer", 2: "offer", 3: "want"}

    heartbeat(alice, grants=tuple(msgspec.structs.replace(grant(n), via=via) for n, via in vias.items()))

    assert [heartbeat(alice).arrivals for _ in range(2)] == [Arrivals(total=3, by_gossip=1), None]


def test_tasks_that_no_message_named_do_not_count_as_gossip() -> None:
    alice = Harness()
    alice.exchange()
    alice.machine.timer.announced(announcement(1), alice.now)

    alice.exchange(grants=(grant(2), grant(3)))
    heartbeat(alice, grants=(grant(1),))

    assert alice.machine.network.arrivals == Arrivals(total=3, by_gossip=0)


def test_distant_worker_reports_its_round_trip_at_once() -> None:
    alice = Harness()
    first = alice.next_poll()
    alice.advance(1.2)
    alice.respond(first)

    assert alice.machine.timer.wait_s(alice.now) == 0.0
    alice.advance(HEARTBEAT_S)
    assert first.round_trip_s == 0.0
    assert alice.next_poll().round_trip_s == 1.2


def test_report_is_bounded_and_prefers_dialled_peers() -> None:
    inbound = {"1" * (40 + number % 20) + "abc"[number % 3]: ("inbound",) for number in range(60)}

    selected = select_peers({"short": ("dht",), **inbound, **PEERS})

    assert (len(selected), next(iter(selected))) == (MAX_REPORTED_PEERS, BOB)
