"""Tests for job costs, earnings and payment steps. The chain simulations also compare them with the contract."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from rendezvous.ledger.settings import LedgerSettings
from rendezvous.money.steps import read_steps
from rendezvous.money.tally import Tally
from rendezvous.money.totals import list_earnings, read_costs
from swarm.model import Settle
from swarm.wire.payments import EarningsView, JobCost
from tests.rendezvous.ledger_harness import ALICE, BOB, World, new_task
from tests.rendezvous.money.test_channels import PAYER, do_task, observe

#: More than an SQL integer holds.
REWARD = 10**19 + 1


@pytest.fixture
def world(database: str) -> Iterator[World]:
    instance = World(database, LedgerSettings(host_rate_per_s=0, payer=PAYER))
    yield instance
    instance.close()


@pytest.mark.parametrize("settle", list(Settle))
def test_cost_and_earnings_follow_accepted_results(world: World, settle: Settle) -> None:
    tasks = world.submit(*(new_task(reward_wei=REWARD) for _ in range(3)), settle=settle, budget_wei=5 * REWARD)
    job, tally = world.task(tasks[0]).job, Tally()
    for done in (1, 2):
        do_task(world)
        sums = tally.update(world.reader)
        assert read_costs(world.reader, [job], sums=sums)[job] == JobCost(
            cost_wei=str(done * REWARD),
            rewards=done,
            budget_wei=str(5 * REWARD),
            reserved_wei=str((3 - done) * REWARD),
            left_wei=str(2 * REWARD),
        )
        assert list_earnings([ALICE.address, BOB.address], sums=sums) == {
            ALICE.address: EarningsView(paid_wei="0", pending_wei=str(done * REWARD), rewards=done),
            BOB.address: EarningsView(paid_wei="0", pending_wei="0", rewards=0),
        }


def test_earnings_add_up_both_modes_and_only_paid_jobs_have_a_cost(world: World) -> None:
    jobs = []
    for settle, reward_wei in ((Settle.TASK, 7), (Settle.CHANNEL, REWARD), (Settle.TASK, 0)):
        world.submit(new_task(reward_wei=reward_wei), settle=settle)
        jobs.append(world.task(do_task(world)).job)
    observe(world, locked=0, settled=REWARD)
    sums = Tally().update(world.reader)

    assert list_earnings([ALICE.address], sums=sums) == {
        ALICE.address: EarningsView(paid_wei=str(REWARD), pending_wei="7", rewards=2)
    }
    assert read_costs(world.reader, jobs, sums=sums) == {
        jobs[0]: JobCost(cost_wei="7", rewards=1),
        jobs[1]: JobCost(cost_wei=str(REWARD), rewards=1),
    }


@pytest.mark.parametrize(("settle", "is_final"), [(Settle.TASK, False), (Settle.CHANNEL, True)])
def test_payment_steps_are_pending_until_the_chain_has_them(world: World, settle: Settle, is_final: bool) -> None:
    world.submit(new_task(reward_wei=REWARD), settle=settle)
    task = do_task(world)
    observe(world, locked=0, settled=REWARD)
    steps = read_steps(world.reader, world.task(task))
    assert [(step.step, step.amount_wei, step.payee, step.is_final) for step in steps] == [
        ("on_chain", str(REWARD), None, is_final),
        ("paid", str(REWARD), ALICE.address, is_final),
    ]
