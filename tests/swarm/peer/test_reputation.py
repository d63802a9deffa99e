"""Tests for penalising and blocking peers."""

from __future__ import annotations

from swarm.peer.reputation import BLOCK_S, LIMIT, MALFORMED, MAX_TRACKED_PEERS, UNWANTED, Reputation


def test_five_malformed_messages_block_sender() -> None:
    reputation = Reputation()
    blocked = [reputation.penalise("mallory", MALFORMED, now=0.0) for _ in range(5)]

    assert blocked == [False, False, False, False, True]
    assert reputation.is_blocked("mallory", now=1.0)
    assert reputation.blocked(now=1.0) == {"mallory"}


def test_block_expires() -> None:
    reputation = Reputation()
    for _ in range(5):
        reputation.penalise("mallory", MALFORMED, now=0.0)

    assert not reputation.is_blocked("mallory", now=BLOCK_S + 1)
    assert not reputation.penalise("mallory", MALFORMED, now=BLOCK_S + 1)


def test_occasional_errors_do_not_block_peer() -> None:
    reputation = Reputation()

    assert not any(reputation.penalise("bob", MALFORMED, now=30.0 * n) for n in range(1000))


def test_relaying_unknown_root_until_next_poll_does_not_block_peer() -> None:
    reputation = Reputation()
    messages = [reputation.penalise("bob", UNWANTED, now=n / 20) for n in range(20 * 20)]

    assert not any(messages)


def test_a_flood_of_forgeries_blocks_within_seconds() -> None:
    reputation = Reputation()
    needed = next(n for n in range(5_000) if reputation.penalise("mallory", UNWANTED, now=n / 500))

    assert needed / 500 < 2


def test_a_root_is_never_blocked() -> None:
    reputation = Reputation(exempt=frozenset({"root"}))

    assert not any(reputation.penalise("root", LIMIT, now=0.0) for _ in range(10))
    assert not reputation.is_blocked("root", now=0.0)


def test_tracked_peers_are_limited() -> None:
    reputation = Reputation()
    for n in range(MAX_TRACKED_PEERS + 10):
        reputation.penalise(f"peer {n}", LIMIT, now=0.0)

    assert len(reputation.blocked(now=0.0)) == MAX_TRACKED_PEERS
