"""Fuzz tests that no frame on any supported protocol crashes the node."""

from __future__ import annotations

import contextlib
import random

import pytest
import trio
from libp2p.exceptions import BaseLibp2pError
from libp2p.peer.id import ID

from harness.peer_frames import PROTOCOL_FRAMES, mutated
from harness.peers import config, connect, open_untrusted_host, send_frame
from swarm.peer.node import open_peer

MUTATION_COUNTS = [40, pytest.param(150, marks=pytest.mark.exhaustive)]


@pytest.mark.slow
@pytest.mark.parametrize("protocol", PROTOCOL_FRAMES)
@pytest.mark.parametrize("count", MUTATION_COUNTS)
async def test_mutated_frames_do_not_crash_node(protocol: str, count: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("swarm.peer.reputation.LIMIT", float("inf"))  # keep the sender from being blocked
    rng = random.Random(protocol)
    frames = list(PROTOCOL_FRAMES[protocol]())
    async with open_peer(config(dht=True, serve_to="any")) as alice, open_untrusted_host() as mallory:
        node = alice._alive()
        await connect(mallory, alice.addrs[0])
        for frame in [*frames, *(mutated(rng.choice(frames), rng) for _ in range(count))]:
            with contextlib.suppress(BaseLibp2pError):  # the stream was reset or the connection closed
                await send_frame(mallory, alice.id, frame, protocol=protocol)
            if not mallory.get_network().get_connections(ID.from_string(alice.id)):
                await connect(mallory, alice.addrs[0])
        await trio.testing.wait_all_tasks_blocked(0.05)

        assert alice._node is node
        async with open_peer(config()) as bob:
            assert await bob.dial(alice.addrs[0])
