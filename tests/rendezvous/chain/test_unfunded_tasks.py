"""Paid tasks while the root cannot pay."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import attrs
import pytest

from harness.chain.fake_chain import BLOCK_S, CHAIN_ID, CONTRACT, signer_of
from harness.chain.pay_world import ALICE, WorldLedger
from harness.ledger import NOOP, World, new_task
from rendezvous.api.payments_off import hold_unfunded_tasks
from rendezvous.chain.failed_batches import RETRY_S
from rendezvous.chain.reconcile import ChainSettings, Reconciler
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.models.ops import Cancel, ProcessPoll, Submit
from rendezvous.ledger.money.headroom import read_job_hold, read_unfunded_hold
from rendezvous.ledger.money.journal import CLAIM_S
from rendezvous.ledger.settings import LedgerSettings
from swarm.model import Settle
from tests.rendezvous.chain.test_polling import Root
from tests.rendezvous.chain.test_reconciler import ROOT, fake_reconciler, submit_one

SETTLEMENTS = pytest.mark.parametrize("settle", list(Settle))


async def claim(ledger: Ledger) -> set[str]:
    poll = ProcessPoll(worker=ALICE, boot="boot-of-alice", facts=NOOP, want=4, partial=True)
    return {grant.task.id for grant in (await ledger.call(poll)).granted}


async def explain(ledger: Ledger, job: str) -> str:
    hold = await ledger.read(lambda reader: read_job_hold(reader, job))
    return f"{hold.message}; {hold.hint}"


@SETTLEMENTS
async def test_only_unfunded_tasks_wait_while_payments_are_off(tmp_path: Path, settle: Settle) -> None:
    async with fake_reconciler(tmp_path) as (chain, ledger, reconciler):
        funded = await submit_one(ledger)
        for _ in range(3):
            await reconciler.sweep()
            chain.mine()
        unfunded, unpaid = await submit_one(ledger, settle=settle), new_task()
        await ledger.call(Submit(owner="o", job="unpaid", job_named=False, name=None, tasks=(unpaid,)))

        await hold_unfunded_tasks(ledger)
        assert await claim(ledger) == {funded, unpaid.id}
        assert (await explain(ledger, unfunded)).endswith("restarts the root with --rpc URL")

        await reconciler.sweep()
        assert await claim(ledger) == {unfunded}


@SETTLEMENTS
async def test_unfunded_task_waits_from_an_outages_alert_until_its_end(tmp_path: Path, settle: Settle) -> None:
    async with fake_reconciler(tmp_path, alert_after_s=0.0) as (chain, ledger, reconciler):
        await reconciler.sweep()
        chain.down = True
        task = await submit_one(ledger, settle=settle)
        await reconciler.sweep()
        assert await claim(ledger) == set()
        assert (await explain(ledger, task)).endswith("the alert chain_unreachable")

        settings = ChainSettings(url="http://127.0.0.1:1", contract=CONTRACT, holder="root")
        restarted = Reconciler(ledger, chain, signer_of("root"), settings, chain_id=CHAIN_ID)
        await restarted.sweep()
        assert await claim(ledger) == set()

        chain.down = False
        await restarted.sweep()
        assert await claim(ledger) == {task}


@pytest.fixture
def world(database: str) -> Iterator[World]:
    """A ledger with a virtual clock."""
    world = World(database, LedgerSettings(host_rate_per_s=0, payer=ROOT))
    yield world
    world.close()


async def test_root_without_payments_holds_tasks_only_once_no_other_root_pays(world: World) -> None:
    ledger = WorldLedger(world)
    await Root(ledger, finalized_tag=False).run(1)
    await hold_unfunded_tasks(ledger, unless_claimed=True)
    assert await ledger.read(read_unfunded_hold) is None

    world.now += CLAIM_S
    await hold_unfunded_tasks(ledger, unless_claimed=True)
    assert await ledger.read(read_unfunded_hold) is not None


@pytest.mark.slow
async def test_cancelling_the_reverted_tasks_ends_the_alert(world: World) -> None:
    ledger = WorldLedger(world)
    root = Root(ledger, finalized_tag=False)
    await root.run(1)
    root.chain.fails = lambda _: True
    job = await submit_one(ledger)
    for _ in range(2):  # each round ends with a final revert
        world.now += RETRY_S
        await root.run(10 * BLOCK_S)
    assert root.reconciler.alerts.is_active("batch_reverts")

    await ledger.call(Cancel(job=job, owner="o", who="o"))
    await root.run(5)
    assert not root.reconciler.alerts.is_active("batch_reverts")
    assert await ledger.read(read_unfunded_hold) is None


async def test_brief_outage_stops_no_task(tmp_path: Path) -> None:
    async with fake_reconciler(tmp_path) as (chain, ledger, reconciler):
        await reconciler.sweep()
        chain.down = True
        task = await submit_one(ledger)
        await reconciler.sweep()
        assert await claim(ledger) == {task}


async def test_unfunded_task_waits_at_once_if_the_node_has_another_chain(tmp_path: Path) -> None:
    async with fake_reconciler(tmp_path) as (chain, ledger, reconciler):
        await reconciler.sweep()
        chain.blocks[0] = attrs.evolve(chain.blocks[0], hash="0x" + "1" * 64)
        task = await submit_one(ledger)
        await reconciler.sweep()
        assert await claim(ledger) == set()
        assert (await explain(ledger, task)).endswith("the alert chain_lost")
