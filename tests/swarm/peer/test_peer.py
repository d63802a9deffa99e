"""Tests for a peer's lifecycle: startup, reconnection, crash recovery and shutdown."""

from __future__ import annotations

import socket

import pytest
import trio

from harness.patience import TEST_TIMEOUT_S
from harness.peers import SHUTDOWN_BUDGET_S, announcement, config, eventually, seed_of
from swarm.errors import ClosedError, ConfigurationError, MalformedInput
from swarm.peer.config import PeerConfig
from swarm.peer.dialer import ROOT_BACKOFF_MAX_S
from swarm.peer.node import Peer, open_peer
from tests.process_state import Baseline


def worker_config(root: Peer, **changes: object) -> PeerConfig:
    return config(roots=frozenset({root.id}), bootstrap=root.addrs, **changes)


def port_of(peer: Peer) -> int:
    return int(peer.addrs[0].split("/")[4])


async def test_peer_id_is_derived_from_seed() -> None:
    async with open_peer(config("alice")) as alice:
        first = alice.id
    async with open_peer(config("alice")) as alice:
        assert alice.id == first
        assert alice.addrs[0].endswith(f"/p2p/{first}")


async def test_worker_reconnects_soon_after_root_restart() -> None:
    async with open_peer(config("root")) as root:
        port = port_of(root)
        worker = worker_config(root)
    with trio.CancelScope() as scope:
        async with open_peer(worker) as alice:  # the root is down
            await eventually(lambda: alice.addrs)
            for epoch in (1, 2):
                async with open_peer(config("root", listen=(f"/ip4/127.0.0.1/tcp/{port}",))) as root:
                    await eventually(
                        lambda root=root: root.mesh_size and alice.mesh_size, within_s=2 * ROOT_BACKOFF_MAX_S
                    )
                    await root.publish(announcement(root.id, epoch=epoch))
                    with trio.fail_after(TEST_TIMEOUT_S):
                        assert (await alice.announcements.receive()).epoch == epoch
                await eventually(lambda: not alice.peers())
            scope.cancel()


async def test_redial_skips_backoff() -> None:
    async with open_peer(config("root")) as root:
        port, worker = port_of(root), worker_config(root)
    async with open_peer(worker) as alice:
        alice._alive().dialer._rng = lambda: 1e6  # makes the backoff last for days
        await eventually(lambda: alice._alive().dialer._redial_requested.statistics().tasks_waiting)
        async with open_peer(config("root", listen=(f"/ip4/127.0.0.1/tcp/{port}",))) as root:
            alice._alive().dialer.redial_roots()
            await eventually(lambda: root.id in alice.peers())


async def test_invalid_root_ids_are_ignored() -> None:
    async with open_peer(config("root")) as root, open_peer(worker_config(root)) as alice:
        alice.set_roots(frozenset({root.id, "nonsense", "", "0OIl"}))
        await eventually(lambda: root.mesh_size and alice.mesh_size)
        await root.publish(announcement(root.id, seq=1))
        with trio.fail_after(TEST_TIMEOUT_S):
            assert (await alice.announcements.receive()).seq == 1


async def test_oversized_message_is_not_published() -> None:
    async with open_peer(config("root")) as root:
        with pytest.raises(MalformedInput, match="60001 bytes long; at most 60000 are allowed"):
            await root.publish(bytes(60_001))


async def test_each_address_of_a_root_is_tried() -> None:
    async with open_peer(config("root")) as root:
        dead = root.addrs[0].replace(f"/tcp/{port_of(root)}/", "/tcp/1/")
        async with open_peer(config(roots=frozenset({root.id}), bootstrap=(dead, *root.addrs))) as alice:
            await eventually(lambda: root.id in alice.peers())


async def test_node_restarts_after_libp2p_crash(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("swarm.peer.node.RESTART_S", 0.05)
    async with open_peer(config("root")) as root, open_peer(worker_config(root)) as alice:
        await eventually(lambda: alice.mesh_size)
        addresses = alice.addrs
        first = alice._node
        assert first is not None

        async def die() -> None:
            raise RuntimeError("simulated libp2p bug")

        first.pubsub.manager.run_task(die)
        await eventually(lambda: alice._node not in (None, first))
        await eventually(lambda: root.mesh_size and alice.mesh_size)
        await root.publish(announcement(root.id, seq=1))
        with trio.fail_after(TEST_TIMEOUT_S):
            assert (await alice.announcements.receive()).seq == 1
        assert alice.addrs == addresses


async def test_port_conflict_is_reported() -> None:
    async with open_peer(config()) as alice:
        with pytest.raises(ConfigurationError, match=rf"127\.0\.0\.1 port {port_of(alice)}: Address already in use"):
            async with open_peer(config(listen=(f"/ip4/127.0.0.1/tcp/{port_of(alice)}",))):
                pass


async def test_non_local_listen_address_is_rejected() -> None:
    with pytest.raises(ConfigurationError, match=r"cannot listen on 192\.0\.2\.1 port 0"):
        async with open_peer(config(listen=("/ip4/192.0.2.1/tcp/0",))):
            pass


async def test_wrong_seed_length_is_rejected() -> None:
    with pytest.raises(ConfigurationError, match="32 bytes, not 3"):
        config(seed=b"abc")


async def test_bootstrap_address_requires_peer_id() -> None:
    with pytest.raises(MalformedInput, match="has no peer ID"):
        async with open_peer(config(bootstrap=("/ip4/127.0.0.1/tcp/4001",))):
            pass


async def test_dial_requires_peer_id() -> None:
    async with open_peer(config()) as alice:
        with pytest.raises(MalformedInput, match="without a peer ID"):
            await alice.dial("/ip4/127.0.0.1/tcp/4001")


async def test_config_repr_hides_secrets() -> None:
    text = repr(config("alice", psk=seed_of("psk")))

    assert str(seed_of("alice")) not in text
    assert str(seed_of("psk")) not in text


async def test_exception_in_with_block_is_not_wrapped() -> None:
    with pytest.raises(ZeroDivisionError):
        async with open_peer(config()):
            raise ZeroDivisionError


async def test_closed_peer_raises_closed_error() -> None:
    async with open_peer(config()) as alice:
        pass
    with pytest.raises(ClosedError):
        await alice.publish(b"{}")
    with pytest.raises(trio.EndOfChannel):
        await alice.announcements.receive()
    assert alice.addrs == ()
    assert alice.peers() == ()


@pytest.mark.slow
async def test_cancellation_during_startup_leaks_no_sockets() -> None:
    baseline = Baseline()
    with trio.fail_after(2 * SHUTDOWN_BUDGET_S):
        for delay_s in (0.0, 0.001, 0.01):
            with trio.move_on_after(delay_s):
                async with open_peer(config(dht=True)):
                    await trio.sleep_forever()
    assert baseline.list_new_sockets() == set()


@pytest.mark.slow
@pytest.mark.parametrize("how", ["left", "cancelled"])
async def test_shutdown_is_prompt_and_leaks_no_sockets_or_threads(how: str) -> None:
    baseline = Baseline()
    async with open_peer(config("root")) as root:
        with trio.CancelScope() as scope:
            async with (
                open_peer(worker_config(root, dht=True)) as alice,
                open_peer(worker_config(root, dht=True)) as bob,
            ):
                await eventually(lambda: alice.mesh_size and bob.mesh_size)
                started_at = trio.current_time()
                if how == "cancelled":
                    scope.cancel()
                    await trio.lowlevel.checkpoint()
        assert trio.current_time() - started_at < SHUTDOWN_BUDGET_S  # shutdown did not run into a timeout
        await eventually(lambda: not root.peers())
    assert baseline.list_new_sockets() == set()
    assert baseline.list_new_threads() == []


async def test_port_conflict_is_detected_despite_so_reuseport() -> None:
    with socket.socket() as owner:
        owner.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        owner.bind(("127.0.0.1", 0))
        owner.listen()
        with pytest.raises(ConfigurationError, match="Address already in use"):
            async with open_peer(config(listen=(f"/ip4/127.0.0.1/tcp/{owner.getsockname()[1]}",))):
                pass
