"""Paid tasks while the root cannot pay."""

from __future__ import annotations

from pathlib import Path

import attrs
import pytest

from harness.chain.fake_chain import CHAIN_ID, CONTRACT, signer_of
from harness.chain.pay_world import ALICE
from harness.ledger import NOOP, new_task
from rendezvous.api.payments_off import hold_unfunded_tasks
from rendezvous.chain.reconcile import ChainSettings, Reconciler
from rendezvous.ledger.ledger import Ledger
from rendezvous.ledger.models.ops import ProcessPoll, Submit
from rendezvous.ledger.money.headroom import read_job_hold
from swarm.model import Settle
from tests.rendezvous.chain.test_reconciler import fake_reconciler, submit_one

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
