"""The number of RPC calls that the reconciler makes, and what it still notices, in virtual time."""

from __future__ import annotations

import random
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import attrs
import pytest
import pytest_asyncio

from harness.chain.fake_chain import BLOCK_S, CHAIN_ID, CONTRACT, Block, FakeChain, signer_of
from harness.chain.pay_world import ALICE, REWARD, WorldLedger
from harness.ledger import World
from rendezvous.apps.table import LEDGER_HOOKS
from rendezvous.chain.reconcile import AUDIT_OVERDUE_S, ChainSettings, Reconciler
from rendezvous.chain.view import ChainAlertCode, OutboxRules
from rendezvous.ledger.ledger import Ledger, open_ledger
from rendezvous.ledger.money.reader import MoneyReader
from rendezvous.ledger.settings import LedgerSettings
from swarm.errors import ConfigurationError, RpcError, RpcUnreachable
from swarm.model import Settle
from tests.rendezvous.chain.test_reconciler import ROOT, run_one, submit_one

FINALITY_BLOCKS = 3


class MeteredChain(FakeChain):
    """A chain that counts calls, and has only the latest ``history`` states."""

    calls = 0
    history = 10**6

    async def call(self, method: str, *params: Any) -> Any:
        self.calls += 1
        return await super().call(method, *params)

    def _block(self, at: str) -> Block:
        block = super()._block(at)
        if self.head.number - block.number >= self.history:
            raise RpcError(-32000, "missing trie node")
        return block


class Root:
    """A reconciler with default intervals and a virtual clock."""

    def __init__(self, ledger: Ledger, *, finalized_tag: bool) -> None:
        self.ledger, self.now_s = ledger, 0.0
        self.chain = MeteredChain(random.Random(1))
        self.chain.give(ROOT, 10**21)
        self.chain.finality_blocks = FINALITY_BLOCKS
        rules = OutboxRules(finality_blocks=FINALITY_BLOCKS, finalized_tag=finalized_tag, linger_s=0.0)
        settings = ChainSettings(url="http://127.0.0.1:1", contract=CONTRACT, holder="root", rules=rules)
        self.reconciler = Reconciler(
            ledger, self.chain, signer_of("root"), settings, chain_id=CHAIN_ID, clock=lambda: self.now_s
        )

    async def run(self, duration_s: float, *, mining: bool = True) -> int:
        """Sweep as ``Reconciler.run`` does, and return the number of calls."""
        calls, end_s = self.chain.calls, self.now_s + duration_s
        while self.now_s < end_s:
            before_s = self.now_s
            self.now_s += await self.reconciler.sweep(force=False)
            if mining and self.now_s // BLOCK_S > before_s // BLOCK_S:
                self.chain.mine()
        return self.chain.calls - calls

    async def is_on_chain(self, task: str) -> bool:
        return bool(await self.ledger.read(lambda reader: reader.task(task).on_chain))


@pytest_asyncio.fixture(params=[False, True], ids=["blocks", "finalized"])
async def root(tmp_path: Path, request: pytest.FixtureRequest) -> AsyncIterator[Root]:
    async with open_ledger(
        str(tmp_path / "l.sqlite"), LedgerSettings(host_rate_per_s=0, payer=ROOT), hooks=LEDGER_HOOKS
    ) as ledger:
        root = Root(ledger, finalized_tag=request.param)
        await root.run(1)
        yield root


@pytest.mark.slow
async def test_idle_root_with_an_open_channel_makes_at_most_five_calls_a_minute(root: Root) -> None:
    task = await submit_one(root.ledger, settle=Settle.CHANNEL)
    await run_one(root.ledger)
    await root.run(60)
    assert await root.is_on_chain(task)

    for _ in range(310):  # past the burial of its transaction, and the periodic refresh of channels
        root.chain.mine()
    assert max([await root.run(60) for _ in range(3)]) <= 5
    assert root.chain.head.number - root.reconciler.seen().head <= 60 // BLOCK_S


@pytest.mark.slow
async def test_new_work_is_sent_at_once_and_polled_sparingly(root: Root) -> None:
    task = await submit_one(root.ledger)
    await root.reconciler.sweep(force=False)
    assert len(root.chain.pool) == 1

    await root.run(60, mining=False)
    assert await root.run(60, mining=False) <= 35

    root.chain.pool.clear()
    await root.run(31, mining=False)
    assert len(root.chain.pool) == 1, "a dropped transaction is resent"

    await root.run((FINALITY_BLOCKS + 2) * BLOCK_S)
    assert await root.is_on_chain(task)


@pytest.mark.slow
async def test_paying_one_task_a_second_takes_at_most_300_calls_a_minute(tmp_path: Path) -> None:
    world = World(tmp_path / "l.sqlite", LedgerSettings(host_rate_per_s=0, payer=ROOT))
    chain = MeteredChain(random.Random(1))
    chain.give(ROOT, 10**21)
    ledger = WorldLedger(world)
    settings = ChainSettings(url="http://127.0.0.1:1", contract=CONTRACT, holder="root")
    reconciler = Reconciler(ledger, chain, signer_of("root"), settings, chain_id=CHAIN_ID, clock=ledger.now)
    calls = []
    for second in range(240):
        world.submit_one(reward_wei=REWARD)
        await reconciler.sweep(force=False)
        world.complete(ALICE, *world.claim(ALICE))
        await reconciler.sweep(force=False)
        if second % 2:
            chain.mine(seconds=2)
        world.now += 1
        calls.append(chain.calls)
    world.close()
    assert calls[-1] - calls[-121] <= 2 * 300
    assert chain.ether(ALICE.address) >= 150 * REWARD


@pytest.mark.slow
async def test_idle_root_notices_a_reorg_of_a_final_transaction(root: Root) -> None:
    task = await submit_one(root.ledger)
    await root.run(60)
    assert await root.is_on_chain(task)
    wallet_wei, height = root.chain.ether(ROOT), root.chain.head.number

    root.chain.finalized = 0
    root.chain.reorg(height)
    root.chain.mine()  # the same transaction and fee, so only the block's hash differs
    assert root.chain.ether(ROOT) == wallet_wei
    await root.run(61, mining=False)

    (transaction,) = await root.ledger.read(lambda reader: MoneyReader(reader).backlog(ROOT, now=0.0).transactions)
    assert transaction.mined_hash == root.chain.blocks[1].hash


async def test_idle_root_notices_a_new_balance_and_a_reset_chain(root: Root) -> None:
    root.chain.mine()
    root.chain.give(ROOT, 5)
    await root.run(61)
    assert root.reconciler.seen().wallet_wei == 10**21 + 5

    root.chain.blocks[0] = attrs.evolve(root.chain.blocks[0], hash="0x" + "1" * 64)
    await root.run(61)
    assert [alert.code for alert in root.reconciler.alerts.active] == [ChainAlertCode.CHAIN_LOST]


async def test_node_without_the_final_state_is_refused(root: Root) -> None:
    for _ in range(10):
        root.chain.mine()
    root.chain.history = FINALITY_BLOCKS + 1
    await root.reconciler.check_node()

    root.chain.history = FINALITY_BLOCKS
    with pytest.raises(ConfigurationError, match="state of the latest final block, which is 3 blocks"):
        await root.reconciler.check_node()


async def test_audit_that_does_not_finish_raises_an_alert_until_it_does(root: Root) -> None:
    async def list_alerts() -> list[str]:
        await root.run(1)
        return [alert.code for alert in root.reconciler.alerts.active]

    root.chain.down = True
    with pytest.raises(RpcUnreachable):
        await root.reconciler.audit()
    root.chain.down = False
    assert await list_alerts() == []

    root.now_s += AUDIT_OVERDUE_S
    assert await list_alerts() == [ChainAlertCode.AUDIT_OVERDUE]
    await root.reconciler.audit()
    assert await list_alerts() == []
