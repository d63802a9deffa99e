"""Tests for Bitswap authorisation, integrity and resource limits."""

from __future__ import annotations

import contextlib
import os
from collections.abc import AsyncIterator, Mapping
from functools import partial
from typing import Any

import pytest
import trio
from libp2p.bitswap.pb.bitswap_pb2 import Message
from libp2p.custom_types import TProtocol
from libp2p.exceptions import BaseLibp2pError
from libp2p.peer.id import ID
from libp2p.utils.varint import encode_varint_prefixed
from structlog.testing import capture_logs

from harness.patience import TEST_TIMEOUT_S
from harness.peers import config, connect, eventually, open_host, open_untrusted_host, seed_of, send_frame
from swarm.errors import MalformedInput, UnreachableError
from swarm.ipfs.cid import MAX_BLOCK_BYTES, build, cid_bytes, cid_from_bytes, raw_cid
from swarm.model import Cid
from swarm.peer.bitswap import MAX_BLOCKS_PER_MESSAGE, Bitswap
from swarm.peer.block_server import MAX_EAGER_BLOCK_BYTES, MAX_WANTS_PER_PEER, PROTOCOLS
from swarm.peer.node import Peer, open_peer

BLOCK = b"a result"
CID = raw_cid(BLOCK)


def serving(peer: Peer, blocks: Mapping[Cid, bytes]) -> Peer:
    async def get(cid: Cid) -> bytes | None:
        return blocks.get(cid)

    peer.serve_blocks(get)
    return peer


@contextlib.asynccontextmanager
async def open_pair(blocks: Mapping[Cid, bytes], **changes: object) -> AsyncIterator[tuple[Peer, Peer]]:
    """Yield a root and a connected peer that serves these blocks."""
    async with open_peer(config("root")) as root:
        changes = {"roots": frozenset({root.id})} | changes
        async with open_peer(config("alice", **changes)) as alice:
            serving(alice, blocks)
            assert await root.dial(alice.addrs[0])
            yield root, alice


async def test_root_fetches_block_from_worker() -> None:
    async with open_pair({CID: BLOCK}) as (root, alice):
        assert await root.fetch_block(alice.id, CID, timeout_s=TEST_TIMEOUT_S) == BLOCK


async def test_fetch_dials_disconnected_peer() -> None:
    async with open_pair({CID: BLOCK}) as (root, alice):
        await root.disconnect(alice.id)
        await eventually(lambda: not root.peers())

        assert await root.fetch_block(alice.id, CID, timeout_s=TEST_TIMEOUT_S) == BLOCK


async def test_missing_block_fails_immediately() -> None:
    async with open_pair({}) as (root, alice):
        with pytest.raises(UnreachableError, match="does not have"), trio.fail_after(TEST_TIMEOUT_S):
            await root.fetch_block(alice.id, CID, timeout_s=10 * TEST_TIMEOUT_S)


async def test_unauthorised_peer_is_not_served() -> None:
    async with open_pair({CID: BLOCK}) as (_, alice), open_peer(config("mallory")) as mallory:
        assert await mallory.dial(alice.addrs[0])
        with pytest.raises(UnreachableError, match="or will not serve it"):
            await mallory.fetch_block(alice.id, CID, timeout_s=5)


async def test_peers_in_serve_to_are_served() -> None:
    async with open_peer(config("bob")) as bob:
        for serve_to in (frozenset({bob.id}), "any"):
            async with open_peer(config("alice", serve_to=serve_to)) as alice:
                serving(alice, {CID: BLOCK})
                assert await bob.dial(alice.addrs[0])
                assert await bob.fetch_block(alice.id, CID, timeout_s=TEST_TIMEOUT_S) == BLOCK


async def test_private_network_serves_all_peers() -> None:
    key = seed_of("psk")
    async with open_peer(config("bob", psk=key)) as bob, open_peer(config("alice", psk=key)) as alice:
        serving(alice, {CID: BLOCK})
        assert await bob.dial(alice.addrs[0])
        assert await bob.fetch_block(alice.id, CID, timeout_s=TEST_TIMEOUT_S) == BLOCK


@pytest.mark.parametrize("size_bytes", [0, 1, 1024 * 1024, 1024 * 1024 + 1, 5_000_000])
async def test_fetch_returns_complete_content(size_bytes: int) -> None:
    content = os.urandom(size_bytes)
    dag = build(content)
    async with open_pair(dag.blocks) as (root, alice):
        assert await root.fetch(alice.id, dag.root, max_bytes=size_bytes, timeout_s=TEST_TIMEOUT_S) == content


async def test_missing_leaf_raises_instead_of_truncating() -> None:
    dag = build(os.urandom(3_000_000))
    leaf = next(cid for cid in dag.blocks if cid != dag.root)
    async with open_pair({cid: block for cid, block in dag.blocks.items() if cid != leaf}) as (root, alice):
        with pytest.raises(UnreachableError, match=leaf):
            await root.fetch(alice.id, dag.root, max_bytes=10**7, timeout_s=20)


@pytest.mark.slow
async def test_late_blocks_do_not_penalise_sender() -> None:
    dag = build(os.urandom(10_000_000))
    first_leaf = next(cid for cid in dag.blocks if cid != dag.root)
    blocks = {cid: block for cid, block in dag.blocks.items() if cid != first_leaf}
    async with open_pair({CID: BLOCK, **blocks}) as (root, alice):
        queues = alice._alive().bitswap._server._queues
        for _ in range(3):
            with pytest.raises(UnreachableError, match=first_leaf):
                await root.fetch(alice.id, dag.root, max_bytes=10**7, timeout_s=TEST_TIMEOUT_S)
            await eventually(lambda: not any(queue.wants or queue.in_flight for queue in queues.values()))

        assert await root.fetch_block(alice.id, CID, timeout_s=TEST_TIMEOUT_S) == BLOCK
        assert not root.blocked


async def test_content_over_max_bytes_is_rejected() -> None:
    big, small = build(os.urandom(3_000_000)), build(b"12345")
    async with open_pair({**big.blocks, **small.blocks}) as (root, alice):
        with pytest.raises(MalformedInput, match="3000000 bytes; the limit is 2999999"):
            await root.fetch(alice.id, big.root, max_bytes=2_999_999, timeout_s=20)
        with pytest.raises(MalformedInput, match="5 bytes; the limit is 4"):
            await root.fetch(alice.id, small.root, max_bytes=4, timeout_s=20)


async def test_content_with_too_many_blocks_is_rejected_before_download(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    dag = build(os.urandom(3_000_000))
    requested: list[Cid] = []

    async def get(cid: Cid) -> bytes | None:
        requested.append(cid)
        return dag.blocks.get(cid)

    async with open_pair({}) as (root, alice):
        alice.serve_blocks(get)
        monkeypatch.setattr("swarm.ipfs.walk.MAX_DAG_BLOCKS", len(dag.blocks) - 1)
        with pytest.raises(MalformedInput, match="more than 3 blocks"):
            await root.fetch(alice.id, dag.root, max_bytes=10**7, timeout_s=20)
        assert requested == [dag.root]

        monkeypatch.setattr("swarm.ipfs.walk.MAX_DAG_BLOCKS", len(dag.blocks))
        assert len(await root.fetch(alice.id, dag.root, max_bytes=10**7, timeout_s=TEST_TIMEOUT_S)) == 3_000_000


async def test_block_with_wrong_hash_is_ignored() -> None:
    async with open_peer(config("root")) as root, open_untrusted_host() as mallory:

        async def lie(stream) -> None:  # type: ignore[no-untyped-def]
            await stream.read(1)
            message = Message()
            message.payload.add(prefix=cid_bytes(CID)[:-32], data=b"another result")
            await send_frame(mallory, root.id, message.SerializeToString(), protocol=PROTOCOLS[0])

        mallory.set_stream_handler(PROTOCOLS[0], lie)
        await connect(mallory, root.addrs[0])
        with pytest.raises(UnreachableError, match="did not send"):
            await root.fetch_block(str(mallory.get_id()), CID, timeout_s=1)


async def test_unsolicited_blocks_get_sender_blocked() -> None:
    async with open_pair({}) as (_, alice), open_untrusted_host() as mallory:
        await connect(mallory, alice.addrs[0])
        message = Message()
        message.payload.add(prefix=cid_bytes(CID)[:-32], data=BLOCK)
        with contextlib.suppress(BaseLibp2pError):  # alice disconnects
            for _ in range(10):
                await send_frame(mallory, alice.id, message.SerializeToString(), protocol=PROTOCOLS[0])

        await eventually(lambda: alice.blocked == {str(mallory.get_id())})


@pytest.mark.parametrize("frame", [os.urandom(300), b"\x0a\x06\x0a\x04\x0a\x02\xff\xff", b"\xff" * 20, b""])
async def test_malformed_messages_do_not_stop_server(frame: bytes) -> None:
    async with open_pair({CID: BLOCK}) as (root, alice), open_untrusted_host() as mallory:
        await connect(mallory, alice.addrs[0])
        await send_frame(mallory, alice.id, frame, protocol=PROTOCOLS[0])
        stream = await mallory.new_stream(ID.from_string(alice.id), [TProtocol(PROTOCOLS[0])])
        await stream.write(b"\xff" * 30)  # an invalid length prefix

        assert await root.fetch_block(alice.id, CID, timeout_s=TEST_TIMEOUT_S) == BLOCK


async def test_entries_processed_per_message_are_limited() -> None:
    processed: list[str] = []
    flood = Message()
    for n in range(20 * MAX_WANTS_PER_PEER):
        flood.wantlist.entries.add(block=b"%d" % n)
    for n in range(20 * MAX_BLOCKS_PER_MESSAGE):
        flood.payload.add(prefix=b"%d" % n)
    async with open_host() as alice, open_host() as mallory:
        bitswap = Bitswap(alice, may_have=lambda _: True, get=_never_read, misbehaved=lambda *_: None)
        peer = mallory.get_id()
        bitswap._sessions[peer] = 1
        bitswap._handle_block = lambda *_: processed.append("block")  # type: ignore[method-assign]
        with pytest.MonkeyPatch.context() as patched:
            patched.setattr(
                "swarm.peer.block_server.cid_from_bytes", lambda cid: (processed.append("want"), cid_from_bytes(cid))[1]
            )
            bitswap._handle_blocks(peer, flood)
            bitswap._server.handle_wantlist(peer, flood.wantlist)

    assert processed.count("want") == MAX_WANTS_PER_PEER
    assert processed.count("block") == MAX_BLOCKS_PER_MESSAGE


def wants(cids: list[Cid]) -> bytes:
    message = Message()
    for cid in cids:
        message.wantlist.entries.add(block=cid_bytes(cid), priority=1, sendDontHave=True)
    return message.SerializeToString()


async def _never_read(*_: object) -> None:
    await trio.sleep_forever()


async def test_wants_per_peer_are_limited() -> None:
    gate = trio.Event()

    async def get(_: Cid) -> None:
        await gate.wait()

    async with open_pair({}) as (_, alice), open_untrusted_host() as mallory:
        alice.serve_blocks(get)
        alice._alive().bitswap._server._may_have = lambda _: True
        await connect(mallory, alice.addrs[0])
        for start in range(0, 3 * MAX_WANTS_PER_PEER, MAX_WANTS_PER_PEER):
            cids = [raw_cid(b"%d" % n) for n in range(start, start + MAX_WANTS_PER_PEER)]
            await send_frame(mallory, alice.id, wants(cids), protocol=PROTOCOLS[0])
        queues = alice._alive().bitswap._server._queues
        await eventually(lambda: any(len(queue.wants) >= MAX_WANTS_PER_PEER - 1 for queue in queues.values()))
        await trio.testing.wait_all_tasks_blocked(0.2)

        assert all(len(queue.wants) <= MAX_WANTS_PER_PEER for queue in queues.values())
        gate.set()


async def test_unauthorised_peers_do_not_displace_authorised_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("swarm.peer.block_server.MAX_PEERS_SERVED", 3)
    monkeypatch.setattr("swarm.peer.block_server.MAX_UNAUTHORISED_PEERS", 2)
    async with open_pair({CID: BLOCK}) as (root, alice), contextlib.AsyncExitStack() as stack:
        for _ in range(3):
            mallory = await stack.enter_async_context(open_untrusted_host())
            for protocol in PROTOCOLS:
                mallory.set_stream_handler(protocol, _never_read)
            await connect(mallory, alice.addrs[0])
            await send_frame(mallory, alice.id, wants([CID]), protocol=PROTOCOLS[0])
        queues = alice._alive().bitswap._server._queues
        await eventually(lambda: len(queues) >= 2)
        await trio.testing.wait_all_tasks_blocked(0.2)
        assert len(queues) == 2

        assert await root.fetch_block(alice.id, CID, timeout_s=TEST_TIMEOUT_S) == BLOCK


@pytest.mark.slow
async def test_stalled_reader_does_not_block_other_peers() -> None:
    content = {raw_cid(block): block for block in (os.urandom(1_000_000) for _ in range(8))}
    async with open_pair(content, serve_to="any") as (root, alice), open_untrusted_host() as mallory:
        for protocol in PROTOCOLS:
            mallory.set_stream_handler(protocol, _never_read)
        await connect(mallory, alice.addrs[0])
        for _ in range(10):
            await send_frame(mallory, alice.id, wants(list(content)), protocol=PROTOCOLS[0])

        for cid, block in content.items():
            assert await root.fetch_block(alice.id, cid, timeout_s=TEST_TIMEOUT_S) == block


async def test_stream_to_stalled_reader_is_reset(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("swarm.peer.block_server.WRITE_TIMEOUT_S", 0.3)
    block = os.urandom(MAX_BLOCK_BYTES)  # larger than the stream window
    streams: list[Any] = []
    async with open_pair({raw_cid(block): block}, serve_to="any") as (_, alice), open_untrusted_host() as mallory:

        async def never_read(stream: Any) -> None:
            streams.append(stream.muxed_stream)
            await trio.sleep_forever()

        for protocol in PROTOCOLS:
            mallory.set_stream_handler(protocol, never_read)
        await connect(mallory, alice.addrs[0])
        await send_frame(mallory, alice.id, wants([raw_cid(block)]), protocol=PROTOCOLS[0])

        await eventually(lambda: streams and streams[0].reset_received)


async def test_want_have_returns_small_block_but_only_presence_of_large_one() -> None:
    small, big = b"a row", os.urandom(MAX_EAGER_BLOCK_BYTES + 1)
    async with open_pair({raw_cid(block): block for block in (small, big)}) as (root, alice):
        bitswap = root._alive().bitswap
        cids = [raw_cid(big), raw_cid(small), raw_cid(b"absent")]

        sent, has = await bitswap.has_blocks(alice.id, cids, timeout_s=TEST_TIMEOUT_S)

        assert (sent, has) == ({raw_cid(small): small}, [raw_cid(big)])
        assert await root.fetch_block(alice.id, raw_cid(big), timeout_s=TEST_TIMEOUT_S) == big


async def test_want_have_does_not_downgrade_pending_want_block() -> None:
    first, big, absent = b"first", os.urandom(MAX_EAGER_BLOCK_BYTES + 1), raw_cid(b"absent")
    gate, received = trio.Event(), dict[Cid, bytes]()

    async def get(cid: Cid) -> bytes | None:
        await gate.wait()
        return {raw_cid(first): first, raw_cid(big): big}.get(cid)

    async with open_pair({}) as (root, alice):
        alice.serve_blocks(get)
        bitswap, queues = root._alive().bitswap, alice._alive().bitswap._server._queues

        async def fetch() -> None:
            received.update(await bitswap.fetch_blocks(alice.id, [raw_cid(first), raw_cid(big)], timeout_s=5.0))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(fetch)
            await eventually(lambda: any(raw_cid(big) in queue.wants for queue in queues.values()))
            nursery.start_soon(partial(bitswap.has_blocks, alice.id, [raw_cid(big), absent], timeout_s=TEST_TIMEOUT_S))
            await eventually(lambda: any(absent in queue.wants for queue in queues.values()))
            gate.set()

    assert received == {raw_cid(first): first, raw_cid(big): big}


async def test_wants_over_limit_are_rejected_immediately(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("swarm.peer.block_server.MAX_WANTS", 10)
    blocks = {raw_cid(block): block for block in (b"%d" % n for n in range(15))}
    async with open_pair(blocks) as (root, alice):
        fetch = root._alive().bitswap.fetch_blocks
        assert len(await fetch(alice.id, [*blocks], timeout_s=TEST_TIMEOUT_S)) == 10
        assert len(await fetch(alice.id, [*blocks][10:], timeout_s=TEST_TIMEOUT_S)) == 5


@pytest.mark.slow
async def test_blocks_in_flight_are_limited_and_stalled_readers_dropped(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("swarm.peer.block_server.MAX_BLOCKS_IN_FLIGHT", 3)
    monkeypatch.setattr("swarm.peer.block_server.WRITE_TIMEOUT_S", 1.0)
    blocks = {raw_cid(block): block for block in (os.urandom(MAX_BLOCK_BYTES) for _ in range(4))}
    early_reads: list[Cid] = []

    async with open_pair({}, serve_to="any") as (root, alice), contextlib.AsyncExitStack() as stack:
        with capture_logs() as logs:

            async def get(cid: Cid) -> bytes | None:
                if not any(line["event"] == "slow_reader_dropped" for line in logs):
                    early_reads.append(cid)
                return blocks.get(cid)

            alice.serve_blocks(get)
            for _ in range(3):
                mallory = await stack.enter_async_context(open_untrusted_host())
                for protocol in PROTOCOLS:
                    mallory.set_stream_handler(protocol, _never_read)
                await connect(mallory, alice.addrs[0])
                await send_frame(mallory, alice.id, wants([*blocks]), protocol=PROTOCOLS[0])
            await eventually(lambda: len(early_reads) == 3)
            for cid, block in blocks.items():
                assert await root.fetch_block(alice.id, cid, timeout_s=TEST_TIMEOUT_S) == block
            await eventually(lambda: not alice._alive().bitswap._server._queues.keys() - {ID.from_string(root.id)})

    assert len(early_reads) == 3
    assert len([line for line in logs if line["event"] == "slow_reader_dropped"]) == 3


async def test_cancelled_want_is_not_served() -> None:
    requested: list[Cid] = []
    gate = trio.Event()

    async def get(cid: Cid) -> None:
        requested.append(cid)
        await gate.wait()

    first, second = raw_cid(b"1"), raw_cid(b"2")
    async with open_pair({}, serve_to="any") as (_, alice), open_untrusted_host() as bob:
        alice.serve_blocks(get)
        await connect(bob, alice.addrs[0])
        stream = await bob.new_stream(ID.from_string(alice.id), [TProtocol(PROTOCOLS[0])])
        await stream.write(encode_varint_prefixed(wants([first, second])))
        await eventually(lambda: requested == [first])
        cancel = Message()
        cancel.wantlist.entries.add(block=cid_bytes(second), cancel=True)
        await stream.write(encode_varint_prefixed(cancel.SerializeToString()))
        queues = alice._alive().bitswap._server._queues
        await eventually(lambda: not any(queue.wants for queue in queues.values()))
        gate.set()
        await eventually(lambda: alice._alive().bitswap._server._queues)

        assert requested == [first]


async def test_fetch_works_after_reconnect() -> None:
    async with open_pair({CID: BLOCK, raw_cid(b"2"): b"2"}) as (root, alice):
        assert await root.fetch_block(alice.id, CID, timeout_s=TEST_TIMEOUT_S) == BLOCK
        await root.disconnect(alice.id)
        await eventually(lambda: not root.peers() and not alice.peers())
        assert await root.dial(alice.addrs[0])

        assert await root.fetch_block(alice.id, raw_cid(b"2"), timeout_s=TEST_TIMEOUT_S) == b"2"


async def test_concurrent_fetches_of_same_block_all_succeed() -> None:
    async with open_pair({CID: BLOCK}) as (root, alice):
        received: list[bytes] = []

        async def fetch() -> None:
            received.append(await root.fetch_block(alice.id, CID, timeout_s=TEST_TIMEOUT_S))

        async with trio.open_nursery() as nursery:
            for _ in range(5):
                nursery.start_soon(fetch)

        assert received == [BLOCK] * 5
        assert not root._alive().bitswap._requests


async def test_invalid_cid_is_rejected() -> None:
    async with open_pair({}) as (root, alice):
        with pytest.raises(MalformedInput):
            await root.fetch_block(alice.id, "bafynonsense", timeout_s=5)
