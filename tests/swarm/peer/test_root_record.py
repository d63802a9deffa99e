"""A root is found by its key, by whoever knows anybody; and no old copy of it takes its name back."""

from __future__ import annotations

import pytest
from libp2p.peer.id import ID

from swarm.peer.node import Peer, open_peer
from swarm.peer.patches import dht as hardened_dht
from swarm.peer.root_record import RootLocation, RootRecord, key_of_root, latest_of
from swarm.protocol.signing import peer_id_from_seed
from tests.patience import TEST_TIMEOUT_S
from tests.swarm.peer.harness import config, eventually, seed_of
from tests.swarm.peer.test_discovery import rendezvous_of

ROOT = seed_of("root")
KEY_ID = peer_id_from_seed(ROOT)
OLD = RootRecord(("https://old.example",), ROOT, 0)
NEW = RootRecord(("https://new.example", "https://second.example"), ROOT, 1_800_000_000)


def kept_by(peer: Peer) -> RootLocation | None:
    record = rendezvous_of(peer)._dht.value_store.get(key_of_root(KEY_ID).encode())
    return latest_of(KEY_ID, [record.value]) if record is not None else None


async def test_who_knows_one_peer_finds_the_root_by_its_key_while_the_roots_own_peer_is_away() -> None:
    async with (
        open_peer(config("root", dht=True, dht_interval_s=0.2)) as root,
        open_peer(config(dht=True)) as alice,
        open_peer(config(dht=True)) as bob,
    ):
        root.publish_root_record(NEW)
        await root.dial(alice.addrs[0])
        await eventually(lambda: kept_by(alice))
        root.close()
        await bob.dial(alice.addrs[0])

        assert await bob.find_root(KEY_ID, timeout_s=TEST_TIMEOUT_S) == RootLocation(NEW.urls, NEW.term)


async def test_an_old_copy_of_a_root_is_not_found_any_more() -> None:
    async with (
        open_peer(config(dht=True, dht_interval_s=0.2)) as root,
        open_peer(config(dht=True, dht_interval_s=0.2)) as copy,
        open_peer(config(dht=True)) as alice,
    ):
        copy.publish_root_record(OLD)
        await copy.dial(alice.addrs[0])
        await eventually(lambda: kept_by(alice) == RootLocation(OLD.urls, OLD.term))
        root.publish_root_record(NEW)
        await root.dial(alice.addrs[0])
        await eventually(lambda: kept_by(alice) == RootLocation(NEW.urls, NEW.term))

        copy.publish_root_record(RootRecord(("https://again.example",), ROOT, 0))
        await eventually(lambda: copy.successor == RootLocation(NEW.urls, NEW.term))
        assert kept_by(alice) == RootLocation(NEW.urls, NEW.term)
        assert await alice.find_root(KEY_ID, timeout_s=TEST_TIMEOUT_S) == RootLocation(NEW.urls, NEW.term)


def test_only_the_latest_valid_record_of_the_key_itself_counts() -> None:
    forged = RootRecord(("https://mallory.example",), seed_of("mallory"), NEW.term + 1).record()
    old, new = OLD.record(), NEW.record()
    damaged = new[:-1] + bytes([new[-1] ^ 1])
    no_time = new.replace(b"Z", b"\xff")

    assert latest_of(KEY_ID, [new, forged, damaged, no_time, old, b"", b"\x00" * 20_000]) == RootLocation(
        NEW.urls, NEW.term
    )
    assert latest_of(KEY_ID, [forged, damaged]) is None


async def test_strangers_values_dont_push_out_where_the_root_is(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hardened_dht, "MAX_VALUES", 2)
    async with (
        open_peer(config(dht=True, roots=frozenset({KEY_ID}))) as alice,
        open_peer(config(dht=True, dht_interval_s=0.2)) as root,
        open_peer(config(dht=True)) as mallory,
    ):
        root.publish_root_record(NEW)
        await root.dial(alice.addrs[0])
        await eventually(lambda: kept_by(alice))
        await mallory.dial(alice.addrs[0])
        store = rendezvous_of(mallory)._dht.value_store
        theirs = [RootRecord(OLD.urls, seed_of(f"stranger {n}"), 0) for n in range(4)]
        keys = [key_of_root(one.key_id).encode() for one in theirs]
        for key, one in zip(keys, theirs, strict=True):
            assert await store._store_at_peer(ID.from_string(alice.id), key, one.record())
        values = rendezvous_of(alice)._dht.value_store.store

        await eventually(lambda: set(values) == {key_of_root(KEY_ID).encode(), *keys[2:]})
