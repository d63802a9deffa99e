"""The warning about a missing connection to the root's peer."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import trio
import trio.testing
from structlog.testing import capture_logs

from harness.free_port import free_port
from swarm.system.net.causes import Cause
from swarm.wire import PeerSettings
from swarm.wire.network import WEBSOCKET
from swarm.worker.root_peer import CHECK_INTERVAL_S, WARN_AFTER_S, RootPeerWatch


async def test_cause_is_logged_once_and_only_while_the_api_works(autojump_clock: trio.testing.MockClock) -> None:
    port = free_port()
    root = PeerSettings(id="root", addrs=(f"/ip4/127.0.0.1/tcp/{port}",), ipfs=None, topic="tasks")
    settings = SimpleNamespace(peer=root, swarm=SimpleNamespace(self_certified=False, roots=("root", "other-root")))
    connection: Any = SimpleNamespace(
        member=SimpleNamespace(url=f"http://127.0.0.1:{port}", settings=settings), connected=False
    )
    transports = {"bob": "direct"}
    p2p: Any = SimpleNamespace(peer=SimpleNamespace(describe_transports=lambda: transports))
    watch = RootPeerWatch(connection, p2p)

    with capture_logs() as logs:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(watch.run)
            await trio.sleep(2 * WARN_AFTER_S)
            connection.connected = True
            await trio.sleep(WARN_AFTER_S - 2 * CHECK_INTERVAL_S)
            assert not logs

            while not logs:  # noqa: ASYNC110 -- the probe runs in a thread, in real time
                await trio.sleep(CHECK_INTERVAL_S)
            await trio.sleep(3 * WARN_AFTER_S)
            assert watch.problem == Cause.PEER_HANDSHAKE.describe()

            transports["other-root"] = WEBSOCKET
            await trio.sleep(2 * CHECK_INTERVAL_S)
            assert watch.problem is None
            nursery.cancel_scope.cancel()

    assert [(entry["event"], entry["hint"]) for entry in logs] == [
        ("root_peer_unreachable", Cause.PEER_HANDSHAKE.describe().next_step)
    ]


def test_a_proxy_that_httpx_rejects_does_not_end_the_worker(monkeypatch) -> None:
    monkeypatch.setattr("swarm.worker.root_peer.ApiHttp", Mock(side_effect=ImportError("socksio is not installed")))
    root = PeerSettings(id="root", addrs=(), ipfs=None, topic="tasks")
    settings = SimpleNamespace(peer=root, swarm=SimpleNamespace(self_certified=False))
    connection: Any = SimpleNamespace(member=SimpleNamespace(url=f"http://127.0.0.1:{free_port()}", settings=settings))
    assert RootPeerWatch(connection, None)._diagnose(root) == Cause.PEER_HANDSHAKE.describe()
