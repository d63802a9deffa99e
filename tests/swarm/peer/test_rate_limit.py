"""Tests for the per-peer rate limiter."""

from __future__ import annotations

import pytest
from libp2p.peer.id import ID

from swarm.peer import rate_limit
from swarm.peer.rate_limit import PeerRateLimiter

MALLORY, BOB = ID(b"\x00\x01m"), ID(b"\x00\x01b")


def test_peers_are_limited_independently() -> None:
    limiter = PeerRateLimiter(20.0, burst=100)
    waits = [limiter.take(MALLORY, now=0.0) for _ in range(105)]

    assert waits[:100] == [0.0] * 100
    assert waits[-1] == pytest.approx(5 / 20)
    assert limiter.take(BOB, now=0.0) == 0.0
    assert limiter.take(MALLORY, now=10.0) == 0.0


def test_idle_time_refills_only_up_to_burst() -> None:
    limiter = PeerRateLimiter(1.0, burst=2)
    limiter.take(MALLORY, now=0.0)

    assert [limiter.take(MALLORY, now=1e6) for _ in range(3)] == [0.0, 0.0, 1.0]


def test_tracked_peers_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rate_limit, "MAX_TRACKED_PEERS", 3)
    limiter = PeerRateLimiter(1.0, burst=1)
    for n in range(10):
        limiter.take(ID(b"\x00\x01%d" % n), now=0.0)

    assert len(limiter) == 3
