"""Inputs that travel between workers."""

from __future__ import annotations

import contextlib
import time
from collections.abc import AsyncIterator, Collection
from pathlib import Path

import msgspec
import pytest
import trio
import trio.testing

from harness.patience import TEST_TIMEOUT_S
from harness.peers import config, eventually
from swarm.errors import UnreachableError
from swarm.ipfs.cid import build, is_raw
from swarm.model import Cid
from swarm.peer.node import Peer, open_peer
from swarm.protocol.inputs import PERMIT_TTL_S, Availability, Permit, sign_permit
from swarm.worker.inputs.sharing import InputServer
from swarm.worker.metrics import Counters
from tests.swarm.worker.inputs.harness import KEY_ID, SWARM_SEED, Worker, generate

DATA = generate(6)
DAG = build(DATA)
LEAVES = [cid for cid in DAG.blocks if is_raw(cid)]


@contextlib.asynccontextmanager
async def open_pair(**options: object) -> AsyncIterator[tuple[Peer, Peer]]:
    async with open_peer(config(**options)) as alice, open_peer(config(**options)) as bob:
        assert await bob.dial(alice.addrs[0])
        await eventually(lambda: bob.id in alice.peers())
        yield alice, bob


@pytest.mark.parametrize("options", [{}, {"psk": bytes(range(32)), "serve_to": "any"}], ids=["open", "psk"])
async def test_input_is_served_only_against_a_valid_permit(tmp_path: Path, options: dict[str, object]) -> None:
    holder, now, other = Worker(tmp_path), time.time(), b"another input"
    await holder.use(DATA)
    await holder.use(other)
    async with open_pair(**options) as (alice, bob):
        alice.serve_inputs(
            InputServer(holder.cache.get_file, key_id=KEY_ID, counters=Counters(trio.current_time), wall=lambda: now)
        )

        async def fetch() -> dict[Cid, bytes]:
            return await bob.fetch_blocks(alice.id, LEAVES[-1:], timeout_s=TEST_TIMEOUT_S)

        assert await fetch() == {}
        valid = sign_permit(SWARM_SEED, DAG.root, bob.id, now=now)
        expired = sign_permit(SWARM_SEED, DAG.root, bob.id, now=now - PERMIT_TTL_S)
        for_other_input = sign_permit(SWARM_SEED, build(other).root, bob.id, now=now)
        for invalid in (
            expired,
            msgspec.structs.replace(expired, expires_at=valid.expires_at),
            msgspec.structs.replace(for_other_input, input=DAG.root),
            msgspec.structs.replace(valid, signature=b""),
            sign_permit(bytes(range(32)), DAG.root, bob.id, now=now),
            sign_permit(SWARM_SEED, DAG.root, alice.id, now=now),
        ):
            assert await bob.present_permit(alice.id, invalid) == Availability()
            assert await fetch() == {}
        assert (await bob.present_permit(alice.id, for_other_input)).present
        assert await fetch() == {}

        assert (await bob.present_permit(alice.id, valid)).select_present(LEAVES) == set(LEAVES)
        assert await fetch() == {LEAVES[-1]: DAG.blocks[LEAVES[-1]]}
        now += PERMIT_TTL_S
        assert await fetch() == {}


async def test_workers_exchange_blocks_while_they_download(tmp_path: Path) -> None:
    async with open_pair() as peers:
        workers = [Worker(tmp_path / peer.id, peer_id=peer.id, peers=peer) for peer in peers]
        first, second = workers
        for peer, worker in zip(peers, workers, strict=True):
            peer.serve_inputs(InputServer(worker.cache.get_file, key_id=KEY_ID, counters=Counters(trio.current_time)))

        def count_present(worker: Worker) -> int:
            file = worker.cache.get_file(DAG.root)
            return 0 if file is None else len(file.leaves) - len(file.missing)

        permitted = trio.Semaphore(3)
        first.before_leaf = permitted.acquire
        second.before_leaf = trio.sleep_forever
        async with trio.open_nursery() as nursery:
            nursery.start_soon(first.use, DATA)
            await eventually(lambda: count_present(first) == 3)
            nursery.start_soon(second.use, DATA)
            await eventually(lambda: count_present(second) >= 1)
            assert (count_present(first), second.sent) == (3, [])
            nursery.cancel_scope.cancel()


class FakePeers:
    """One peer that claims to have the whole input, unless it claims to be downloading the rest."""

    def __init__(self, behaviour: str) -> None:
        self._behaviour = behaviour

    def list_workers(self) -> list[str]:
        return ["mallory"]

    async def present_permit(self, peer_id: str, permit: Permit) -> Availability:
        if self._behaviour == "silent":
            await trio.sleep_forever()
        if self._behaviour == "downloading":
            return Availability.describe(LEAVES, missing=LEAVES, requested=LEAVES[:2])
        return Availability(b"\xff" * 100)

    async def fetch_blocks(self, peer_id: str, cids: Collection[Cid], *, timeout_s: float) -> dict[Cid, bytes]:
        if self._behaviour == "vanished":
            raise UnreachableError(peer_id, "the connection was closed")
        if self._behaviour == "honest":
            return {cid: DAG.blocks[cid] for cid in cids}
        await trio.sleep(timeout_s)  # Bitswap drops a block that does not match its CID
        return {}


@pytest.mark.parametrize("behaviour", ["silent", "downloading", "vanished", "lying"])
async def test_bad_peer_only_costs_time(tmp_path: Path, autojump_clock: trio.testing.MockClock, behaviour: str) -> None:
    worker = Worker(tmp_path, peers=FakePeers(behaviour))
    await worker.use(DATA)
    assert sorted(worker.sent) == sorted(LEAVES)


async def test_root_sends_no_leaf_that_a_peer_has(tmp_path: Path, mock_clock: trio.testing.MockClock) -> None:
    worker = Worker(tmp_path, peers=FakePeers("honest"))
    await worker.use(DATA)
    assert worker.sent == []


class HeldPeers(FakePeers):
    """One peer that has the whole input, and sends nothing until it is released."""

    def __init__(self) -> None:
        super().__init__("honest")
        self.asked = trio.Event()
        self.released = trio.Event()

    async def fetch_blocks(self, peer_id: str, cids: Collection[Cid], *, timeout_s: float) -> dict[Cid, bytes]:
        self.asked.set()
        await self.released.wait()
        return await super().fetch_blocks(peer_id, cids, timeout_s=timeout_s)


async def test_root_does_not_wait_for_a_slow_peer(tmp_path: Path, mock_clock: trio.testing.MockClock) -> None:
    peers = HeldPeers()
    worker = Worker(tmp_path, peers=peers)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(worker.use, DATA)
        await peers.asked.wait()
        mock_clock.jump(0.1)  # the clock stands still after this
    assert sorted(worker.sent) == sorted(LEAVES)


async def test_peer_does_not_wait_for_a_slow_root(tmp_path: Path, mock_clock: trio.testing.MockClock) -> None:
    peers = HeldPeers()
    worker = Worker(tmp_path, peers=peers)

    async def hold_root() -> None:
        peers.released.set()
        await trio.sleep_forever()

    worker.before_leaf = hold_root
    async with trio.open_nursery() as nursery:
        nursery.start_soon(worker.use, DATA)
        await peers.asked.wait()
        mock_clock.jump(0.1)
    assert worker.sent == []
