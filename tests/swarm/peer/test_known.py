"""Tests for the known peers file."""

from __future__ import annotations

import json
import os
from pathlib import Path

import pytest

from swarm.peer.known import MAX_ADDRESSES, MAX_KNOWN, KnownPeers

BOB = "12D3KooWQYhTNQdmr3ArTeUHRYzFg94BKyTkoWBDWez9kSCVe2Xo"
ADDRESS = "/ip4/127.0.0.1/tcp/4001"


def name(n: int) -> str:
    return f"12D3KooW{n:044d}"


def test_peers_persist_across_restart(tmp_path: Path) -> None:
    known = KnownPeers(tmp_path / "deep" / "peers.json")
    known.note(BOB, (ADDRESS,), vouched=True)
    known.save()

    (peer,) = KnownPeers(tmp_path / "deep" / "peers.json")
    assert (peer.id, peer.addrs, peer.vouched) == (BOB, (ADDRESS,), True)


def test_latest_discovery_method_is_retained(tmp_path: Path) -> None:
    path = tmp_path / "peers.json"
    path.write_text(json.dumps([{"id": BOB, "addrs": [ADDRESS]}]))  # the format of older releases
    known = KnownPeers(path)
    for found_by in (None, "mdns", "dht", None):
        known.note(BOB, (ADDRESS,), vouched=False, found_by=found_by)
    known.save()

    (peer,) = KnownPeers(path)
    assert peer.found_by == "dht"


def test_newest_peer_comes_first_and_oldest_is_evicted(tmp_path: Path) -> None:
    known = KnownPeers(tmp_path / "peers.json")
    for n in range(MAX_KNOWN + 1):
        known.note(name(n), (ADDRESS,), vouched=False)
    known.save()

    reloaded = [peer.id for peer in KnownPeers(tmp_path / "peers.json")]
    assert len(reloaded) == MAX_KNOWN
    assert reloaded[0] == name(MAX_KNOWN)
    assert name(0) not in reloaded


def test_peers_expire_after_30_days(tmp_path: Path) -> None:
    path = tmp_path / "peers.json"
    path.write_text(json.dumps([{"id": name(1), "addrs": [ADDRESS]}]))  # the format of older releases
    known = KnownPeers(path, wall=lambda: 0.0)
    known.note(BOB, (ADDRESS,), vouched=False)
    known.save()

    def peers_after(days: int) -> set[str]:
        return {peer.id for peer in KnownPeers(path, wall=lambda: days * 86_400.0)}

    assert peers_after(30) == {BOB, name(1)}
    assert peers_after(31) == set()


def test_addresses_are_truncated_to_limit(tmp_path: Path) -> None:
    known = KnownPeers(tmp_path / "peers.json")
    known.note(BOB, (ADDRESS,) * (MAX_ADDRESSES + 5), vouched=False)
    known.save()

    (peer,) = KnownPeers(tmp_path / "peers.json")
    assert len(peer.addrs) == MAX_ADDRESSES


@pytest.mark.parametrize("content", [b"", b"\xff", b"{}", b'[{"id":1}]', b"[" * 100_000, b" " * 2_000_000])
def test_invalid_file_is_ignored(tmp_path: Path, content: bytes) -> None:
    path = tmp_path / "peers.json"
    path.write_bytes(content)

    assert list(KnownPeers(path)) == []


def test_a_crash_while_saving_leaves_the_old_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = tmp_path / "peers.json"
    known = KnownPeers(path)
    known.note(BOB, (ADDRESS,), vouched=False)
    known.save()

    def crash(_: int) -> None:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(os, "fsync", crash)
    known.note(name(1), (ADDRESS,), vouched=False)
    known.save()

    assert [peer["id"] for peer in json.loads(path.read_bytes())] == [BOB]
    monkeypatch.undo()
    known.save()
    assert len(json.loads(path.read_bytes())) == 2


def test_persistence_can_be_disabled() -> None:
    known = KnownPeers(None)
    known.note(BOB, (ADDRESS,), vouched=False)
    known.save()

    assert [peer.id for peer in known] == [BOB]
