"""Tests for advertising content in the DHT."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from pathlib import Path

import pytest
import trio

from harness.patience import TEST_TIMEOUT_S
from harness.peers import config, eventually
from swarm.ipfs.blocks import BlockStore
from swarm.ipfs.cid import build, parse_cid, raw_cid
from swarm.model import Cid
from swarm.peer import provided
from swarm.peer.discovery import key_of_digest
from swarm.peer.node import Peer, open_peer
from swarm.peer.provided import BUSY_CIDS, MAX_BUSY_INTERVALS, REFRESH_INTERVAL_S, Provided
from swarm.worker.outbox.storage import Storage
from swarm.worker.p2p import PeerHandle
from tests.swarm.peer.test_bitswap import serving
from tests.swarm.peer.test_discovery import member, rendezvous_of

CIDS = [raw_cid(b"content %d" % n) for n in range(6)]


# Scheduling


def test_new_cids_are_advertised_once_newest_first() -> None:
    schedule = Provided()
    for cid in CIDS[:3]:
        schedule.add(cid)

    assert advertise_due(schedule, 0.0) == [CIDS[2], CIDS[1], CIDS[0]]
    assert advertise_due(schedule, REFRESH_INTERVAL_S - 1) == []


@pytest.mark.parametrize(
    ("cids_per_interval", "intervals"),
    [([BUSY_CIDS - 1], 1), ([BUSY_CIDS] * 2, 3), ([BUSY_CIDS] * 2 * MAX_BUSY_INTERVALS, MAX_BUSY_INTERVALS)],
)
async def test_advertising_slows_down_only_while_many_cids_arrive(
    cids_per_interval: list[int], intervals: int, autojump_clock: trio.abc.Clock
) -> None:
    schedule = Provided()

    async def add_cids() -> None:
        for interval, count in enumerate(cids_per_interval):
            await trio.sleep_until(interval + 0.5)
            for number in range(count):
                schedule.add(raw_cid(b"%d %d" % (interval, number)))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(add_cids)
        await schedule.pause(1.0)
        assert trio.current_time() == intervals


def test_refreshes_take_priority_over_new_cids() -> None:
    schedule = Provided()
    for cid in CIDS[:2]:
        schedule.add(cid)
    advertise_due(schedule, 0.0)
    schedule.add(CIDS[2])

    assert sorted(advertise_due(schedule, REFRESH_INTERVAL_S)[:2]) == sorted(CIDS[:2])


def test_unreceived_advertisement_stays_due() -> None:
    schedule = Provided()
    schedule.add(CIDS[0])
    schedule.mark_advertised(CIDS[0], False, now=0.0)

    assert schedule.next_due(now=1.0) == CIDS[0]


def test_oldest_cid_is_evicted_and_reported_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(provided, "MAX_PROVIDED", 2)
    schedule = Provided()
    schedule.add(CIDS[0])
    advertise_due(schedule, 0.0)
    for cid in CIDS[1:4]:
        schedule.add(cid)

    assert len(schedule) == 2
    assert schedule.pop_removed() == [CIDS[0]]  # the others were never advertised
    assert schedule.pop_removed() == []
    assert advertise_due(schedule, 0.0) == [CIDS[3], CIDS[2]]


def test_mark_all_due_advertises_again() -> None:
    schedule = Provided()
    schedule.add(CIDS[0])
    advertise_due(schedule, 0.0)
    schedule.mark_all_due()

    assert advertise_due(schedule, 1.0) == [CIDS[0]]


def advertise_due(schedule: Provided, now: float) -> list[Cid]:
    advertised = []
    while (cid := schedule.next_due(now=now)) is not None:
        schedule.mark_advertised(cid, True, now=now)
        advertised.append(cid)
    return advertised


# With real peers


@pytest.mark.slow
async def test_peer_finds_provider_and_fetches_result() -> None:
    content = bytes(3_000_000)
    dag = build(content)
    async with (
        open_peer(config("root", dht=True)) as root,
        open_peer(member(root, provide_interval_s=0.01, serve_to="any")) as alice,
        open_peer(member(root)) as bob,
    ):
        serving(alice, dag.blocks)
        alice.keep_providing([dag.root])

        assert await wait_for_providers(bob, dag.root) == (alice.id,)
        assert await bob.fetch(alice.id, dag.root, max_bytes=len(content)) == content


@pytest.mark.slow
async def test_content_is_advertised_again_after_root_restart() -> None:
    blocks = {CIDS[0]: b"content 0"}
    async with open_peer(config("root", dht=True)) as root:
        listen, worker = (root.addrs[0].split("/p2p/")[0],), member(root, provide_interval_s=0.01)
    async with open_peer(worker) as alice:
        serving(alice, blocks)
        alice.keep_providing(blocks)
        for _ in range(2):
            async with open_peer(config("root", dht=True, listen=listen)) as root:
                await eventually(lambda root=root: has_provider(root, CIDS[0]))  # type: ignore[misc]


async def test_missing_content_is_not_advertised() -> None:
    blocks = {CIDS[0]: b"content 0", CIDS[1]: b"content 1"}
    async with (
        open_peer(config("root", dht=True)) as root,
        open_peer(member(root, provide_interval_s=0.01)) as alice,
    ):
        serving(alice, {CIDS[0]: b"content 0"})
        alice.keep_providing(blocks)  # the missing CID is the newest, so it is tried first
        await eventually(lambda: has_provider(root, CIDS[0]))

        assert not has_provider(root, CIDS[1])
        assert len(alice._provided) == 1


async def test_provided_keys_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(provided, "MAX_PROVIDED", 2)
    blocks: Mapping[Cid, bytes] = {cid: b"content %d" % n for n, cid in enumerate(CIDS)}
    async with (
        open_peer(config("root", dht=True)) as root,
        open_peer(member(root, provide_interval_s=0.01)) as alice,
    ):
        serving(alice, blocks)
        for cid in CIDS:
            alice.keep_providing([cid])
            await eventually(lambda cid=cid: has_provider(root, cid))  # type: ignore[misc]
        keys = rendezvous_of(alice)._dht.provider_store.providing_keys
        await eventually(lambda: len(keys) <= 3)  # two CIDs and the swarm's tag


async def test_content_added_before_peer_starts_is_advertised(tmp_path: Path) -> None:
    blocks = BlockStore(tmp_path, max_bytes=None)
    blocks.put(CIDS[0], b"content 0")
    handle, storage = PeerHandle(), Storage(blocks, owed=list)
    handle.provide([CIDS[0]])
    async with open_peer(config("root", dht=True)) as root, trio.open_nursery() as nursery:
        alice = member(root, provide_interval_s=0.01)
        run = partial(
            handle.run,
            alice,
            storage,
            root=lambda: None,
            root_url=lambda: "http://localhost",
            on_announcement=lambda _: None,
            opened=lambda _: None,
        )
        nursery.start_soon(run)
        await eventually(lambda: has_provider(root, CIDS[0]))
        handle.leave()


async def test_no_providers_are_found_without_dht() -> None:
    async with open_peer(config()) as alice:
        alice.keep_providing(CIDS)

        assert await alice.find_providers(CIDS[0]) == ()


def has_provider(peer: Peer, cid: Cid) -> bool:
    store = rendezvous_of(peer)._dht.provider_store
    return bool(store.get_providers(bytes.fromhex(key_of_digest(parse_cid(cid).digest))))


async def wait_for_providers(peer: Peer, cid: Cid) -> tuple[str, ...]:
    with trio.fail_after(TEST_TIMEOUT_S):
        while not (providers := await peer.find_providers(cid)):  # noqa: ASYNC110 - libp2p has no event for it
            await trio.sleep(0.02)
    return providers
