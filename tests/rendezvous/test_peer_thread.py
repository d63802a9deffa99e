"""The root's peer, as the root's loop sees it."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
import pytest_asyncio

from rendezvous import peer_thread
from rendezvous.peer_thread import PeerConfig, PeerThread
from swarm.content.cid import raw_cid
from swarm.peer.node import Peer
from tests.patience import TEST_TIMEOUT_S

LOST = raw_cid(b"lost")


@pytest_asyncio.fixture
async def peer(monkeypatch: pytest.MonkeyPatch) -> PeerThread:
    """One that isn't started."""
    monkeypatch.setattr(peer_thread, "FIND_TIMEOUT_S", 10 * TEST_TIMEOUT_S)
    config = PeerConfig(seed=bytes(32), topic="/swarm/test", rendezvous_tag="/swarm/test", dht=False)
    return PeerThread(config, psk=None)


async def test_nobody_waits_for_blocks_while_there_is_no_peer(peer: PeerThread) -> None:
    async with asyncio.timeout(TEST_TIMEOUT_S):
        assert await peer.find_blocks([LOST]) == {}


async def test_a_search_that_fails_finds_nothing_and_the_peer_lives_on(
    peer: PeerThread, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail(*_: Any, **__: Any) -> None:
        raise RuntimeError("one of libp2p's many")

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
