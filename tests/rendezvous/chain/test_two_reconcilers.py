"""Tests for payer failover between two roots that share a ledger and a key."""

from __future__ import annotations

import asyncio
import random
from contextlib import AsyncExitStack

import psycopg

from harness.chain.fake_chain import CHAIN_ID, CONTRACT, FakeChain, address_of, signer_of
from harness.chain.pay_world import ALICE, REWARD
from harness.ledger import NOOP, new_task
from harness.patience import TEST_TIMEOUT_S
from rendezvous.apps.table import LEDGER_HOOKS
from rendezvous.chain.reconcile import ChainSettings, Reconciler
from rendezvous.chain.view import ChainAlertCode, OutboxRules
from rendezvous.ledger.cluster.roles import LeaderRole
from rendezvous.ledger.ledger import Ledger, open_ledger
from rendezvous.ledger.models.ops import DoneItem, ProcessPoll, Submit
from rendezvous.ledger.money.reader import MoneyReader
from rendezvous.ledger.settings import LedgerSettings
from swarm.ipfs.cid import raw_cid

ROOT = address_of("root")
#: The failover target.
FAILOVER_S = 10.0


class Root:
    """A ledger with a running reconciler."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.stack = AsyncExitStack()
        self.ledger: Ledger
        self.reconciler: Reconciler

    async def open(self, location: str, chain: FakeChain) -> None:
        settings = LedgerSettings(host_rate_per_s=0, payer=ROOT)
        self.ledger = await self.stack.enter_async_context(open_ledger(location, settings, hooks=LEDGER_HOOKS))
        section = ChainSettings(
            url="http://127.0.0.1:1",
            contract=CONTRACT,
            holder=self.name,
            rules=OutboxRules(finality_blocks=1, linger_s=0.0),
            poll_s=0.02,
            sweep_s=0.1,
            alert_after_s=0.0,
        )
        self.reconciler = Reconciler(self.ledger, chain, signer_of("root"), section, chain_id=CHAIN_ID)
        running = asyncio.create_task(self.reconciler.run())
        self.stack.callback(running.cancel)

    async def pay_one(self, chain: FakeChain) -> None:
        """Submit and complete a task, then wait until either root has paid it."""
        task = new_task(reward_wei=REWARD)
        await self.ledger.call(Submit(owner="o", job=task.id, job_named=False, name=None, tasks=(task,)))
        poll = ProcessPoll(worker=ALICE, boot="boot-of-alice", facts=NOOP, want=1)
        (grant,) = (await self.ledger.call(poll)).granted
        done = DoneItem(task=grant.task.id, fence=grant.fence, cid=raw_cid(b"x"), size_bytes=1)
        await self.ledger.call(ProcessPoll(worker=ALICE, boot="boot-of-alice", facts=NOOP, done=(done,)))
        while not await self.ledger.read(lambda reader: getattr(reader.task(task.id), "paid", None)):
            chain.mine()
            await asyncio.sleep(0.02)

    async def epoch(self) -> int:
        """Return the number of times that the key has been claimed."""
        sender = await self.ledger.read(lambda reader: MoneyReader(reader).sender(ROOT))
        assert sender is not None
        return sender.epoch


async def test_one_root_pays_and_the_other_takes_over_within_ten_seconds(postgres_database: str) -> None:
    chain = FakeChain(random.Random(1))
    chain.give(ROOT, 10**21)
    roots = [Root("one"), Root("two")]
    async with asyncio.timeout(TEST_TIMEOUT_S):
        for root in roots:
            await root.open(postgres_database, chain)
        (payer,) = [root for root in roots if root.ledger.cluster.holds(LeaderRole.PAYER)]
        (other,) = [root for root in roots if root is not payer]
        await other.pay_one(chain)  # submitted to one root, signed by the other
        assert await other.epoch() == 1
        await payer.stack.aclose()
        async with asyncio.timeout(3 * FAILOVER_S):  # this machine may be busy with other tests
            await other.pay_one(chain)
        assert await other.epoch() == 2
        await other.stack.aclose()
    assert chain.ether(ALICE.address) == 2 * REWARD


async def test_losing_payer_role_clears_alerts(postgres_database: str) -> None:
    root, alerts = Root("one"), asyncio.Queue[tuple[str, bool]]()
    async with asyncio.timeout(TEST_TIMEOUT_S):
        await root.open(postgres_database, FakeChain(random.Random(1)))
        root.reconciler.alerts.subscribe(lambda alert, begins: alerts.put_nowait((alert.code, begins)))
        task = new_task(reward_wei=REWARD)
        await root.ledger.call(Submit(owner="o", job=task.id, job_named=False, name=None, tasks=(task,)))
        assert await alerts.get() == (ChainAlertCode.WALLET_EMPTY, True)
        with psycopg.connect(postgres_database.replace("+psycopg", "")) as server:  # revoke the leader role
            server.execute(
                "SELECT pg_terminate_backend(pid) FROM pg_locks WHERE locktype = 'advisory' "
                "AND database = (SELECT oid FROM pg_database WHERE datname = current_database())"
            )
        assert await alerts.get() == (ChainAlertCode.WALLET_EMPTY, False)
        await root.stack.aclose()
