"""Tests for private networks with a pre-shared key."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

from harness.patience import TEST_TIMEOUT_S
from harness.peers import announcement, config, eventually, seed_of
from swarm.errors import ConfigurationError
from swarm.peer.node import open_peer
from swarm.peer.psk import hsalsa20, read_swarm_key, xsalsa20

KEY = seed_of("a pre-shared key")


def test_key_derivation_matches_nacl() -> None:
    # Bernstein, "Cryptography in NaCl", §8: firstkey, nonceprefix and secondkey.
    first = bytes.fromhex("1b27556473e985d462cd51197a9a46c76009549eac6474f206c4ee0844f68389")
    nonce = bytes.fromhex("69696ee955b62b73cd62bda875fc73d6")

    assert hsalsa20(first, nonce).hex() == "dc908dda0b9344a953629b733820778880f3ceb421bb61b91cbd4c3e66256ce4"


def test_the_cipher_is_xsalsa20() -> None:
    # The same paper, §9: the start of the keystream for firstkey and the 24-byte nonce.
    first = bytes.fromhex("1b27556473e985d462cd51197a9a46c76009549eac6474f206c4ee0844f68389")
    nonce = bytes.fromhex("69696ee955b62b73cd62bda875fc73d68219e0036b7a0b37")

    assert xsalsa20(first, nonce).encrypt(bytes(32)).hex() == (
        "eea6a7251c1e72916d11c2cb214d3c252539121d8e234e652d651fa4c8cff880"
    )


async def test_peers_with_same_key_exchange_gossip() -> None:
    async with open_peer(config("root", psk=KEY)) as root:
        changes = {"roots": frozenset({root.id}), "bootstrap": root.addrs, "psk": KEY}
        async with open_peer(config("alice", **changes)) as alice:
            await eventually(lambda: root.mesh_size and alice.mesh_size)
            await root.publish(announcement(root.id, seq=3))
            with trio.fail_after(TEST_TIMEOUT_S):
                assert (await alice.announcements.receive()).seq == 3


@pytest.mark.slow
@pytest.mark.parametrize("other_key", [None, seed_of("another key")], ids=["no key", "another key"])
async def test_peer_without_key_cannot_connect(other_key: bytes | None) -> None:
    async with open_peer(config("root", psk=KEY)) as root, open_peer(config("mallory", psk=other_key)) as mallory:
        with trio.fail_after(TEST_TIMEOUT_S):
            assert not await mallory.dial(root.addrs[0])
        assert not root.peers()


def test_kubo_key_file_is_parsed(tmp_path: Path) -> None:
    path = tmp_path / "swarm.key"
    path.write_text(f"/key/swarm/psk/1.0.0/\n/base16/\n{KEY.hex()}\n")

    assert read_swarm_key(path) == KEY


@pytest.mark.parametrize(
    "text",
    ["", "/key/swarm/psk/1.0.0/\n/base16/\nabc\n", "/key/swarm/psk/2.0.0/\n/base16/\n" + "a" * 64],
    ids=["empty", "short", "wrong version"],
)
def test_invalid_key_file_is_rejected(tmp_path: Path, text: str) -> None:
    path = tmp_path / "swarm.key"
    path.write_text(text)

    with pytest.raises(ConfigurationError, match=r"cannot use the pre-shared key in .*swarm\.key"):
        read_swarm_key(path)
    with pytest.raises(ConfigurationError):
        read_swarm_key(tmp_path / "missing")
