"""Tests for returning charges to an allowance after final refunds, and reinstating them after reorgs."""

from __future__ import annotations

from harness.chain.pay_world import ALICE, REWARD, PayWorld, assert_reconciled
from harness.ledger import new_task
from harness.services.hardhat import Chain
from rendezvous.ledger.models.admin_ops import SetAllowance
from rendezvous.ledger.money.reader import MoneyReader
from swarm.model import Status


def spent(world: PayWorld) -> int:
    view = MoneyReader(world.reader).allowance("owner")
    return view.spent_wei


def allow(world: PayWorld, amount_wei: int) -> None:
    world.apply(SetAllowance(owner="owner", amount_wei=amount_wei))


async def test_final_refund_restores_allowance(chain: Chain, world: PayWorld) -> None:
    allow(world, 2 * REWARD)
    world.submit(new_task(reward_wei=REWARD), new_task(reward_wei=REWARD))
    assert spent(world) == 2 * REWARD
    await world.rounds()
    world.run_task(ALICE)
    world.fail_task(ALICE)
    await world.rounds()
    assert spent(world) == 2 * REWARD  # the refund is not final yet

    await world.run_until_final()
    assert spent(world) == REWARD  # the paid reward is still charged
    await assert_reconciled(world)


async def test_reorged_refund_is_charged_until_final_again(chain: Chain, world: PayWorld) -> None:
    allow(world, REWARD)
    await world.claim_key()
    await chain.automine(False)
    (task,) = world.submit(new_task(reward_wei=REWARD))
    await world.run_until_final(times=1)
    snapshot = await chain.rpc.call("evm_snapshot")
    world.fail_task(ALICE)
    await world.run_until_final(times=1)
    assert world.view(task).refunded is not None
    assert spent(world) == 0

    assert await chain.rpc.call("evm_revert", snapshot)
    await chain.rpc.call("evm_increaseTime", 5)
    await chain.mine(6)
    await world.one_round()
    assert world.view(task).refunded is None
    assert spent(world) == REWARD

    await world.run_until_final(times=2)
    assert world.view(task).refunded is not None
    assert spent(world) == 0
    await assert_reconciled(world)


async def test_replayed_task_is_charged_only_for_new_funding(chain: Chain, world: PayWorld) -> None:
    allow(world, REWARD)
    (task,) = world.submit(new_task(reward_wei=REWARD))
    await world.rounds()
    world.fail_task(ALICE)
    await world.run_until_final()
    assert spent(world) == 0

    assert world.replay(task) == [Status.PENDING]
    assert spent(world) == REWARD
    await world.rounds()
    world.run_task(ALICE)
    await world.run_until_final()
    assert world.view(task).paid is not None
    assert spent(world) == REWARD
    await assert_reconciled(world)
