"""Tests for publishing and looking up the root record in the DHT."""

from __future__ import annotations

import pytest
import trio
from libp2p.peer.id import ID

from harness.patience import TEST_TIMEOUT_S
from harness.peers import config, eventually, seed_of
from swarm.peer.node import Peer, open_peer
from swarm.peer.patches import dht as dht_patches
from swarm.peer.root_record import RootLocation, RootRecord, key_of_root, latest_of
from swarm.protocol.signing import peer_id_from_seed
from tests.swarm.peer.test_discovery import rendezvous_of

pytestmark = pytest.mark.slow

ROOT = seed_of("root")
KEY_ID = peer_id_from_seed(ROOT)
OLD = RootRecord(("https://old.example",), ROOT, 0)
NEW = RootRecord(("https://new.example", "https://second.example"), ROOT, 1_800_000_000)


def stored_location(peer: Peer) -> RootLocation | None:
    record = rendezvous_of(peer)._dht.value_store.get(key_of_root(KEY_ID).encode())
    return latest_of(KEY_ID, [record.value]) if record is not None else None


async def test_root_is_found_through_another_peer_while_offline() -> None:
    async with (
        open_peer(config("root", dht=True, dht_interval_s=0.2)) as root,
        open_peer(config(dht=True)) as alice,
        open_peer(config(dht=True)) as bob,
    ):
        root.publish_root_record(NEW)
        await root.dial(alice.addrs[0])
        await eventually(lambda: stored_location(alice))
        root.close()
        await bob.dial(alice.addrs[0])

        assert await bob.find_root(KEY_ID, timeout_s=TEST_TIMEOUT_S) == RootLocation(NEW.urls, NEW.term)


async def test_restored_root_overrides_old_instance() -> None:
    async with (
        open_peer(config(dht=True, dht_interval_s=0.2)) as root,
        open_peer(config(dht=True, dht_interval_s=0.2)) as copy,
        open_peer(config(dht=True)) as alice,
    ):
        copy.publish_root_record(OLD)
        await copy.dial(alice.addrs[0])
        await eventually(lambda: stored_location(alice) == RootLocation(OLD.urls, OLD.term))
        root.publish_root_record(NEW)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(root.dial, alice.addrs[0])
            found = await alice.find_root(KEY_ID, timeout_s=TEST_TIMEOUT_S, dead_url=OLD.urls[0])
        assert found == RootLocation(NEW.urls, NEW.term), "a search outlasts the old record"
        await eventually(lambda: stored_location(alice) == RootLocation(NEW.urls, NEW.term))

        copy.publish_root_record(RootRecord(("https://again.example",), ROOT, 0))
        await eventually(lambda: copy.successor == RootLocation(NEW.urls, NEW.term))
        assert stored_location(alice) == RootLocation(NEW.urls, NEW.term)
        assert await alice.find_root(KEY_ID, timeout_s=TEST_TIMEOUT_S) == RootLocation(NEW.urls, NEW.term)


def test_newest_valid_record_with_correct_key_wins() -> None:
    forged = RootRecord(("https://mallory.example",), seed_of("mallory"), NEW.term + 1).record()
    old, new = OLD.record(), NEW.record()
    damaged = new[:-1] + bytes([new[-1] ^ 1])
    no_time = new.replace(b"Z", b"\xff")

    assert latest_of(KEY_ID, [new, forged, damaged, no_time, old, b"", b"\x00" * 20_000]) == RootLocation(
        NEW.urls, NEW.term
    )
    assert latest_of(KEY_ID, [forged, damaged]) is None


async def test_untrusted_values_do_not_evict_root_record(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dht_patches, "MAX_VALUES", 2)
    async with (
        open_peer(config(dht=True, roots=frozenset({KEY_ID}))) as alice,
        open_peer(config(dht=True, dht_interval_s=0.2)) as root,
        open_peer(config(dht=True)) as mallory,
    ):
        root.publish_root_record(NEW)
        await root.dial(alice.addrs[0])
        await eventually(lambda: stored_location(alice))
        await mallory.dial(alice.addrs[0])
        store = rendezvous_of(mallory)._dht.value_store
        records = [RootRecord(OLD.urls, seed_of(f"stranger {n}"), 0) for n in range(4)]
        keys = [key_of_root(record.key_id).encode() for record in records]
        for key, record in zip(keys, records, strict=True):
            assert await store._store_at_peer(ID.from_string(alice.id), key, record.record())
        values = rendezvous_of(alice)._dht.value_store.store

        await eventually(lambda: set(values) == {key_of_root(KEY_ID).encode(), *keys[2:]})
