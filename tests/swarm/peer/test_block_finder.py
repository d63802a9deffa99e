"""Tests for finding blocks among connected peers and DHT providers."""

from __future__ import annotations

import os
from contextlib import AsyncExitStack
from typing import cast

import pytest
import trio
import trio.testing
from libp2p.bitswap.pb.bitswap_pb2 import Message

from harness.patience import TEST_TIMEOUT_S
from harness.peers import config, connect, eventually, open_untrusted_host, send_frame
from swarm.ipfs.cid import cid_bytes, raw_cid
from swarm.model import Cid
from swarm.peer import block_finder
from swarm.peer.bitswap import Bitswap
from swarm.peer.block_server import PROTOCOLS
from swarm.peer.node import Peer, open_peer
from tests.swarm.peer.test_bitswap import serving
from tests.swarm.peer.test_discovery import member
from tests.swarm.peer.test_provided import has_provider


def contents(number: int, size_bytes: int = 300_000) -> dict[Cid, bytes]:
    return {raw_cid(block): block for block in (os.urandom(size_bytes) for _ in range(number))}


@pytest.mark.slow
async def test_blocks_are_collected_from_several_peers() -> None:
    blocks = contents(6)
    cids = [*blocks, raw_cid(b"nobody has it")]
    async with open_peer(config("root")) as root, AsyncExitStack() as stack:
        for start in (0, 2, 4):
            worker = await stack.enter_async_context(open_peer(config(roots=frozenset({root.id}))))
            serving(worker, {cid: blocks[cid] for cid in cids[start : start + 2]})
            assert await root.dial(worker.addrs[0])

        assert await root.find_blocks(cids, timeout_s=TEST_TIMEOUT_S) == blocks


@pytest.mark.slow
async def test_unconnected_provider_is_found_through_dht() -> None:
    blocks = contents(1)
    (cid,) = blocks
    async with (
        open_peer(config("root", dht=True)) as root,
        open_peer(member(root, provide_interval_s=0.01, serve_to="any")) as alice,
    ):
        serving(alice, blocks)
        alice.keep_providing(blocks)
        await eventually(lambda: has_provider(root, cid))
        async with open_peer(member(root, dht_interval_s=1000.0)) as bob:
            await eventually(lambda: root.id in bob.peers())
            await bob.disconnect(alice.id)

            assert await bob.find_blocks([cid], timeout_s=TEST_TIMEOUT_S) == blocks


async def test_falls_back_if_peer_never_sends_promised_block(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(block_finder, "FETCH_TIMEOUT_S", 0.3)
    blocks = contents(1)
    (cid,) = blocks
    async with open_peer(config("root")) as root, open_untrusted_host() as mallory:
        promised = trio.Event()

        async def promise(stream) -> None:  # type: ignore[no-untyped-def]
            await stream.read(1)
            message = Message()
            message.blockPresences.add(cid=cid_bytes(cid), type=Message.BlockPresenceType.Have)
            await send_frame(mallory, root.id, message.SerializeToString(), protocol=PROTOCOLS[0])
            promised.set()

        async def late(wanted: Cid) -> bytes | None:
            await promised.wait()
            return blocks.get(wanted)

        mallory.set_stream_handler(PROTOCOLS[0], promise)
        await connect(mallory, root.addrs[0])
        async with open_peer(config("alice", roots=frozenset({root.id}))) as alice:
            alice.serve_blocks(late)
            assert await root.dial(alice.addrs[0])

            assert await root.find_blocks([cid], timeout_s=TEST_TIMEOUT_S) == blocks


async def test_dht_lookups_pause_after_finding_nothing(autojump_clock: trio.testing.MockClock) -> None:
    looked_up: list[Cid] = []

    async def providers(cid: Cid) -> tuple[str, ...]:
        looked_up.append(cid)
        await trio.sleep(3.0)
        return ()

    search = block_finder.Finder(cast(Bitswap, None), connected=tuple, providers=providers)
    cids = [raw_cid(b"%d" % n) for n in range(100)]
    for cid in cids:
        assert await search.find([cid], timeout_s=15.0) == {}
    assert looked_up == cids[:1]

    await trio.sleep(block_finder.LOOKUP_PAUSE_S)
    await search.find(cids[1:2], timeout_s=15.0)
    assert looked_up == cids[:2]


async def test_recent_source_is_queried_first() -> None:
    blocks = contents(2)
    first, second = blocks
    queries: list[tuple[str, Cid]] = []

    def serve_and_record(peer: Peer, name: str, available: dict[Cid, bytes]) -> None:
        async def get(cid: Cid) -> bytes | None:
            queries.append((name, cid))
            return available.get(cid)

        peer.serve_blocks(get)

    async with open_peer(config("root")) as root:
        changes = {"roots": frozenset({root.id})}
        async with open_peer(config("alice", **changes)) as alice, open_peer(config("bob", **changes)) as bob:
            serve_and_record(alice, "alice", {})
            serve_and_record(bob, "bob", blocks)
            for worker in (alice, bob):
                assert await root.dial(worker.addrs[0])
            assert await root.find_blocks([first], timeout_s=TEST_TIMEOUT_S) == {first: blocks[first]}
            assert await root.find_blocks([second], timeout_s=TEST_TIMEOUT_S) == {second: blocks[second]}

    assert {name for name, cid in queries if cid == second} == {"bob"}
