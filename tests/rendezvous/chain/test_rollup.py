"""A root on a fast chain, behind a provider that limits its rate and the range of its log queries."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from harness.chain.fake_chain import CHAIN_ID, CONTRACT, FakeChain, address_of, signer_of
from harness.chain.pay_world import REWARD, PayWorld, WorldLedger
from harness.ledger import new_task
from rendezvous.chain import escrow
from rendezvous.chain.audit import Auditor
from rendezvous.chain.channels import IDLE_CALLS, ChannelFollower
from rendezvous.chain.finality import Finality
from rendezvous.chain.view import OutboxRules
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.money.reader import MoneyReader
from swarm.errors import RpcError
from swarm.eth.calldata import release_data
from swarm.model import Settle

pytestmark = pytest.mark.slow

ROOT = address_of("root")
ALICE = WorkerRef(address_of("alice"), "instance-of-alice")
RULES = OutboxRules(finality_blocks=1, watch_blocks=2, watch_s=0.0, linger_s=0.0)
MAX_LOG_BLOCKS = 10
BLOCKS_PER_MINUTE = 240


class Provider(FakeChain):
    """A chain that accepts ``credit`` more calls, and has no state before the block ``pruned_before``."""

    credit = 10**9
    pruned_before = 0

    def __init__(self) -> None:
        super().__init__(random.Random(1))
        self.calls: Counter[str] = Counter()

    async def call(self, method: str, *params: Any) -> Any:
        if self.credit <= 0:
            raise RpcError(429, "too many requests")
        self.credit -= 1
        self.calls[method] += 1
        if (
            method == "eth_getLogs"
            and int(params[0]["toBlock"], 16) - int(params[0]["fromBlock"], 16) >= MAX_LOG_BLOCKS
        ):
            raise RpcError(-32600, "you can make eth_getLogs requests with up to a 10 block range")
        if method == "eth_call" and params[1].startswith("0x") and int(params[1], 16) < self.pruned_before:
            raise RpcError(-32000, "missing trie node")
        return await super().call(method, *params)

    def mine_blocks(self, count: int) -> None:
        for _ in range(count):
            self.mine(seconds=1)

    def send_as(self, name: str, data: bytes, *, value_wei: int = 0) -> None:
        """Mine a call of the contract that the ledger does not know of."""
        signer = signer_of(name)
        self.give(signer.address, 10**18)
        self.mine()
        transaction = {
            "type": 2,
            "chainId": CHAIN_ID,
            "nonce": int(self._on_eth_getTransactionCount(signer.address, "latest"), 16),
            "to": CONTRACT,
            "data": "0x" + data.hex(),
            "value": value_wei,
            "gas": 300_000,
            "maxFeePerGas": 100 * 10**9,
            "maxPriorityFeePerGas": 10**9,
        }
        self.send("0x" + signer.sign_transaction(transaction).raw.hex())
        assert self.mine().logs


@pytest.fixture
def chain() -> Provider:
    chain = Provider()
    chain.give(ROOT, 10**21)
    return chain


@pytest.fixture
def world(tmp_path: Path, chain: Provider) -> Iterator[PayWorld]:
    world = PayWorld(tmp_path / "l.sqlite", chain, signer_of("root"), CONTRACT, chain_id=CHAIN_ID, rules=RULES)
    yield world
    world.close()


async def open_channels(world: PayWorld, chain: Provider, count: int) -> None:
    """Fund the channels of Alice and of further workers."""
    others = [WorkerRef(address_of(f"worker-{n}"), f"instance-{n}") for n in range(count - 1)]
    world.submit(*(new_task(reward_wei=REWARD) for _ in range(count)), settle=Settle.CHANNEL)
    for worker in (ALICE, *others):
        world.run_task(worker)
    for _ in range(4):
        await world.rounds()
        chain.mine()


@pytest.mark.parametrize(("channels", "delay_minutes"), [(1, 1), (12, 3)])
async def test_idle_follower_notices_a_release_within_its_calls(
    world: PayWorld, chain: Provider, channels: int, delay_minutes: int
) -> None:
    async def follow(minutes: int) -> int:
        """Return the collateral that the ledger then knows of."""
        for _ in range(minutes):
            chain.mine_blocks(BLOCKS_PER_MINUTE)
            await follower.follow(final=chain.head.number, is_idle=True)
        return MoneyReader(world.reader).channel(ROOT, ALICE.address).locked_wei

    await open_channels(world, chain, channels)
    follower = ChannelFollower(WorldLedger(world), world.on_chain(Finality(RULES)))
    assert await follow(2) > 0  # it learns the provider's limit
    chain.calls.clear()
    chain.send_as("alice", release_data(ROOT))

    assert await follow(delay_minutes) == 0
    assert chain.calls == {"eth_call": channels}
    assert channels <= delay_minutes * IDLE_CALLS


@pytest.mark.parametrize("is_pruned", [False, True], ids=["archive", "pruned"])
async def test_audit_finishes_despite_the_rate_limit_and_misses_no_event(
    world: PayWorld, chain: Provider, is_pruned: bool
) -> None:
    async def wait(_delay_s: float) -> None:
        chain.credit = 100

    await open_channels(world, chain, 1)
    auditor = Auditor(WorldLedger(world), world.on_chain(Finality(RULES)), sleep=wait)
    chain.mine_blocks(2_000)
    chain.send_as("alice", release_data(ROOT))
    chain.mine_blocks(2_000)
    stray = b"\x07" * 32
    chain.send_as("root", escrow.call("create", stray, REWARD, 2**39), value_wei=REWARD)
    chain.mine_blocks(3_000)
    chain.pruned_before = chain.head.number - 64 if is_pruned else 0
    chain.credit = 0
    chain.calls.clear()

    report = await auditor.audit()

    assert report.differences == [f"task 0x{stray.hex()} was funded, but not by this ledger"]
    assert report.balance_wei == await world.balance() > 0
    assert is_pruned or chain.calls.total() < 500  # reading all logs takes over 1,000 calls
