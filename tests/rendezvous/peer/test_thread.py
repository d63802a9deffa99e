"""Tests of the peer thread's asyncio interface."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
import pytest_asyncio

from harness.patience import TEST_TIMEOUT_S
from rendezvous.peer import thread as peer_thread
from rendezvous.peer.thread import PeerThread
from swarm.ipfs.cid import raw_cid
from swarm.peer.config import PeerConfig
from swarm.peer.node import Peer

LOST = raw_cid(b"lost")


@pytest_asyncio.fixture
async def peer(monkeypatch: pytest.MonkeyPatch) -> PeerThread:
    """Create a peer thread without starting it."""
    monkeypatch.setattr(peer_thread, "FIND_TIMEOUT_S", 10 * TEST_TIMEOUT_S)
    config = PeerConfig(seed=bytes(32), topic="/swarm/test", rendezvous_tag="/swarm/test", dht=False)
    return PeerThread(config, psk=None)


async def test_find_blocks_returns_immediately_without_peer(peer: PeerThread) -> None:
    async with asyncio.timeout(TEST_TIMEOUT_S):
        assert await peer.find_blocks([LOST]) == {}


async def test_failed_search_does_not_stop_peer(peer: PeerThread, monkeypatch: pytest.MonkeyPatch) -> None:
    async def fail(*_: Any, **__: Any) -> None:
        raise RuntimeError("libp2p error")

    async def find(*_: Any, **__: Any) -> dict[str, bytes]:
        return {LOST: b"lost"}

    peer.start()
    try:
        async with asyncio.timeout(TEST_TIMEOUT_S):
            await peer.ready()
            monkeypatch.setattr(Peer, "find_blocks", fail)
            assert await peer.find_blocks([LOST]) == {}
            monkeypatch.setattr(Peer, "find_blocks", find)
            assert await peer.find_blocks([LOST]) == {LOST: b"lost"}
    finally:
        await peer.stop()
