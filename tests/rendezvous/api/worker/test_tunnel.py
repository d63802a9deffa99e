"""Tests for libp2p connections through the API's WebSocket."""

from __future__ import annotations

import asyncio
import contextlib

import aiohttp
import pytest

from harness.api import running_api
from harness.patience import TEST_TIMEOUT_S
from rendezvous.api.dispatch import sessions
from rendezvous.api.worker.tunnel import MAX_TUNNELS_PER_KEY
from rendezvous.ledger.models.admin_ops import Revoke
from swarm.protocol.poll import CLOSE_REVOKED

MULTISTREAM = b"\x13/multistream/1.0.0\n"


def open_tunnel(api, worker):
    return api.http.ws_connect(f"{api.url}/v1/peer", headers={"Authorization": f"Bearer {worker.key}"})


async def wait_for_close(socket):
    async with asyncio.timeout(TEST_TIMEOUT_S):
        async for _ in socket:
            pass
    return socket.close_code


async def test_tunnel_reaches_the_peer_until_the_key_is_revoked(tmp_path, monkeypatch):
    monkeypatch.setattr(sessions, "RECHECK_S", 0.05)
    async with running_api(tmp_path, p2p=True) as api:
        alice = await api.worker("alice")
        async with open_tunnel(api, alice) as socket:
            await socket.send_bytes(MULTISTREAM)
            assert await socket.receive_bytes(timeout=TEST_TIMEOUT_S) == MULTISTREAM
            await api.server.ledger.call(Revoke(owner=alice.address, who="operator", why="a test"))
            api.server.keys.clear_cache()
            assert await wait_for_close(socket) == CLOSE_REVOKED
        assert (await alice.get("/v1/peer")).code == "key_revoked"


async def test_tunnel_needs_a_workers_key_and_is_limited_per_key(tmp_path):
    async with running_api(tmp_path, p2p=True) as api, contextlib.AsyncExitStack() as stack:
        alice = await api.worker("alice")
        carol = await api.requester("carol")
        assert (await api.anyone.get("/v1/peer")).code == "unauthorized"
        assert (await carol.get("/v1/peer")).code == "forbidden"
        assert (await alice.get("/v1/peer")).code == "bad_request"
        sockets = [await stack.enter_async_context(open_tunnel(api, alice)) for _ in range(MAX_TUNNELS_PER_KEY)]
        with pytest.raises(aiohttp.WSServerHandshakeError, match="429"):
            await open_tunnel(api, alice)

        await sockets[0].send_bytes(b"\x05junk\n")  # the peer closes its end
        await wait_for_close(sockets[0])
        await stack.enter_async_context(open_tunnel(api, await api.worker("bob")))


async def test_root_without_a_peer_has_no_tunnel(tmp_path):
    async with running_api(tmp_path) as api:
        alice = await api.worker("alice")
        assert (await alice.get("/v1/peer")).code == "not_found"
