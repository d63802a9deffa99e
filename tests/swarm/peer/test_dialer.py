"""Tests for the dialer's policy, backoff and use of known peers."""

from __future__ import annotations

import contextlib
import itertools
import json
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import trio
import trio.testing
from multiaddr import Multiaddr
from structlog.testing import capture_logs

from harness.peers import config, eventually, open_host
from swarm.peer.addresses import AddressRule, parse_address
from swarm.peer.dialer import MAX_LOG_LINES, PEER_BACKOFF_MAX_S, PEER_BACKOFF_S, Dialer
from swarm.peer.known import KnownPeers
from swarm.peer.node import open_peer
from swarm.peer.reputation import LIMIT, Reputation

BOB = "12D3KooWQYhTNQdmr3ArTeUHRYzFg94BKyTkoWBDWez9kSCVe2Xo"
LOCAL_ID = "12D3KooWDMCQbZZvLgHiHntG1KwcHoqHPAxL37KvhgibWqFtpqUY"


def dialer(*, rule: AddressRule | None = None, known: KnownPeers | None = None, **kwargs: object) -> Dialer:
    return Dialer(
        LOCAL_ID,
        rule=rule or AddressRule(),
        reputation=Reputation(),
        known=known or KnownPeers(None),
        bootstrap=(),
        rng=lambda: 0.5,
        **kwargs,  # type: ignore[arg-type]
    )


class Trap:
    """A listener that counts connections and closes them immediately."""

    def __init__(self, address: str) -> None:
        self.address = address
        self.connections = 0

    async def handle(self, stream: trio.SocketStream) -> None:
        self.connections += 1
        await stream.aclose()


@contextlib.asynccontextmanager
async def open_trap() -> AsyncIterator[Trap]:
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    trap = Trap(f"/ip4/127.0.0.1/tcp/{listener.socket.getsockname()[1]}")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(trio.serve_listeners, trap.handle, [listener])
        yield trap
        nursery.cancel_scope.cancel()


async def test_blocked_peer_logging_is_rate_limited() -> None:
    alice = dialer()
    with capture_logs() as logs:
        for n in range(10 * MAX_LOG_LINES):
            alice.misbehaved(f"peer {n}", "nonsense", LIMIT)

    assert len([line for line in logs if line["event"] == "peer_blocked"]) == MAX_LOG_LINES
    assert alice.is_blocked(f"peer {10 * MAX_LOG_LINES - 1}")


async def test_unvouched_private_address_is_not_dialled() -> None:
    alice = dialer()
    async with open_trap() as trap, open_host(admission=alice) as host:  # type: ignore[arg-type]
        assert not await alice.dial(host, f"{trap.address}/p2p/{BOB}")
        assert trap.connections == 0

        assert not await alice.dial(host, f"{trap.address}/p2p/{BOB}", vouched=True)
        assert trap.connections == 1


@pytest.mark.slow
async def test_unreachable_peer_is_dialled_with_backoff(autojump_clock: trio.testing.MockClock) -> None:
    alice = dialer()
    address = Multiaddr("/ip4/8.8.8.8/tcp/4001")
    dials = []
    with trio.move_on_after(24 * 3600):
        while True:
            if alice.dialable(BOB, [address]):
                dials.append(trio.current_time())
                alice.dialled(BOB, answered=False)
            await trio.sleep(10)

    waits = [later - earlier for earlier, later in itertools.pairwise(dials)]
    assert waits[0] == pytest.approx(PEER_BACKOFF_S, abs=10)
    assert waits[-1] == pytest.approx(PEER_BACKOFF_MAX_S, abs=10)
    assert len(dials) < 60


async def test_successful_dial_resets_backoff(autojump_clock: trio.testing.MockClock) -> None:
    alice = dialer()
    address = Multiaddr("/ip4/8.8.8.8/tcp/4001")
    for _ in range(5):
        alice.dialled(BOB, answered=False)
    assert not alice.dialable(BOB, [address])
    alice.dialled(BOB, answered=True)

    assert alice.dialable(BOB, [address]) == [address]


async def test_self_and_blocked_peers_are_not_dialled() -> None:
    reputation = Reputation()
    alice = Dialer(LOCAL_ID, rule=AddressRule(), reputation=reputation, known=KnownPeers(None), bootstrap=())
    address = Multiaddr("/ip4/8.8.8.8/tcp/4001")
    assert not alice.dialable(LOCAL_ID, [address])
    assert alice.dialable(BOB, [address])
    reputation.penalise(BOB, LIMIT, now=trio.current_time())

    assert not alice.dialable(BOB, [address])


async def test_known_peers_reconnect_without_root(tmp_path: Path) -> None:
    async with open_peer(config("bob")) as bob:
        for _ in range(2):  # on the second start, alice has only the file
            async with open_peer(config("alice", known_peers=tmp_path / "peers.json")) as alice:
                if not (tmp_path / "peers.json").exists():
                    assert await alice.dial(bob.addrs[0])
                    await eventually(
                        lambda alice=alice: (
                            alice._alive()
                            .host.get_peerstore()
                            .get_protocols(next(iter(alice._alive().host.get_network().connections)))
                        )
                    )
                await eventually(lambda alice=alice: bob.id in alice.peers())
            await eventually(lambda: not bob.peers())


async def test_discovery_method_is_saved(tmp_path: Path) -> None:
    path = tmp_path / "peers.json"
    async with open_peer(config("bob")) as bob, open_peer(config("alice", known_peers=path)) as alice:
        node = alice._alive()
        address = parse_address(bob.addrs[0])
        assert (
            await node.dialer.dial_discovered(node.host, [(bob.id, [Multiaddr(address.transport)])], found_by="dht")
            == 1
        )
        await eventually(lambda: bob.id in alice.peers())
        node.dialer.save(node.host)
        assert [(peer.id, peer.found_by) for peer in KnownPeers(path)] == [(bob.id, "dht")]


async def test_each_connection_has_an_origin() -> None:
    async with open_peer(config("bob", dht=False)) as bob, open_peer(config("alice", dht=False)) as alice:
        node = alice._alive()
        addresses = [Multiaddr(parse_address(bob.addrs[0]).transport)]
        with capture_logs() as logs:
            await node.dialer.dial_peer(node.host, bob.id, addresses)  # as in a DHT lookup
        await node.dialer.dial_mdns_peer(node.host, bob.addrs)

        assert [entry["found_by"] for entry in logs if entry["event"] == "peer_met"] == ["dht"]
        assert alice.describe_peers() == {bob.id: ("dht", "mdns")}
        await eventually(lambda: bob.describe_peers() == {alice.id: ("inbound",)})

        await alice.disconnect(bob.id)
        await eventually(lambda: not alice.peers() and not bob.peers())
        await bob.dial(alice.addrs[0])
        await eventually(lambda: alice.describe_peers() == {bob.id: ("inbound",)})


async def test_invalid_known_peers_do_not_crash_node(tmp_path: Path) -> None:
    path = tmp_path / "peers.json"
    peers = [{"id": "x" * 45, "addrs": ["/ip4/127.0.0.1/tcp/1"]}, {"id": BOB, "addrs": ["nonsense"], "vouched": True}]
    path.write_text(json.dumps(peers))
    async with open_peer(config("alice", known_peers=path)) as alice, open_peer(config("bob")) as bob:
        node = alice._alive()

        assert await bob.dial(alice.addrs[0])
        assert alice._node is node


async def test_concurrent_dials_share_one_connection() -> None:
    async with open_peer(config("alice")) as alice, open_peer(config("bob")) as bob:
        async with trio.open_nursery() as nursery:
            for _ in range(5):
                nursery.start_soon(alice.dial, bob.addrs[0])

        assert len(alice._alive().host.get_network().get_connections()) == 1
