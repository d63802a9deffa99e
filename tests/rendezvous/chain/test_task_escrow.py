"""Tests for the main flows of per-task escrow on a real chain: funding, payment and refund."""

from __future__ import annotations

from harness.chain.pay_world import ALICE, BOB, REWARD, PayWorld, assert_reconciled
from harness.ledger import new_task
from harness.services.hardhat import Chain
from rendezvous.chain.escrow import TaskState
from rendezvous.ledger.money.ops import IntentState
from swarm.model import Refusal, Status


async def test_completed_task_is_funded_and_paid(chain: Chain, world: PayWorld) -> None:
    before = await chain.ether(ALICE.address)
    task = world.submit_one(reward_wei=REWARD)
    await world.rounds()
    assert (await world.chain_task(task)).state is TaskState.OPEN
    assert world.view(task).on_chain is None  # mined, but not final

    world.run_task(ALICE)
    await world.rounds()
    assert (await world.chain_task(task)).state is TaskState.OPEN
    assert world.view(task).paid is None  # completed and accepted: payment waits for the funding to be final

    await chain.mine(2)
    await world.rounds()
    assert world.view(task).on_chain == world.now
    assert (await world.chain_task(task)).state is TaskState.PAID
    assert world.view(task).paid is None

    await chain.mine(2)
    await world.rounds()
    assert world.view(task).paid == world.now
    assert await chain.ether(ALICE.address) == before + REWARD
    await assert_reconciled(world)


async def test_failed_task_is_refunded_and_never_paid(chain: Chain, world: PayWorld) -> None:
    task = world.submit_one(reward_wei=REWARD)
    await world.rounds()
    world.fail_task(ALICE)
    await world.run_until_final()

    view = world.view(task)
    assert (view.status, view.paid) == (Status.FAILED, None)
    assert view.refunded is not None
    assert (await world.chain_task(task)).state is TaskState.FAILED
    assert await world.balance() == REWARD  # it can be spent again
    await assert_reconciled(world)


async def test_tasks_are_batched_and_each_worker_is_paid(chain: Chain, world: PayWorld) -> None:
    before = {who: await chain.ether(who.address) for who in (ALICE, BOB)}
    world.submit(*(new_task(reward_wei=REWARD) for _ in range(30)))
    await world.rounds()
    for number in range(29):
        world.run_task(ALICE if number % 3 else BOB)
    world.fail_task(BOB)
    await world.run_until_final()

    nonce = int(await chain.rpc.call("eth_getTransactionCount", chain.signer.address, "latest"), 16)
    assert nonce == 2  # one createBatch, one completeBatch
    assert await chain.ether(ALICE.address) - before[ALICE] == 19 * REWARD
    assert await chain.ether(BOB.address) - before[BOB] == 10 * REWARD
    await assert_reconciled(world)


async def test_refunded_reward_funds_the_next_task(chain: Chain, world: PayWorld) -> None:
    world.submit_one(reward_wei=REWARD)
    await world.rounds()
    world.fail_task()
    await world.run_until_final()
    assert await world.balance() == REWARD
    world.submit_one(reward_wei=REWARD)
    await world.run_until_final(times=1)
    assert await world.balance() == 0
    await assert_reconciled(world, all_settled=False)


async def test_task_cancelled_before_it_was_funded_costs_nothing(chain: Chain, world: PayWorld) -> None:
    task = world.submit_one(reward_wei=REWARD)
    world.cancel(task)
    await world.run_until_final()
    assert [intent.state for intent in world.intents()] == [IntentState.VOID]
    assert int(await chain.rpc.call("eth_getTransactionCount", chain.signer.address, "latest"), 16) == 0
    await assert_reconciled(world)


async def test_task_without_reward_creates_no_intents(world: PayWorld) -> None:
    world.submit_one()
    world.run_task()
    await world.run_until_final(times=1)
    assert world.intents() == []


async def test_result_racing_with_cancellation_is_paid(world: PayWorld) -> None:
    task = world.submit_one(reward_wei=REWARD)
    await world.run_until_final(times=1)
    (lease,) = world.claim(ALICE)
    assert world.cancel(task) == [Status.CANCELLED]
    await world.run_until_final(times=1)  # the refund waits for the lease's end
    assert (await world.chain_task(task)).state is TaskState.OPEN
    assert world.complete(ALICE, lease) is Status.COMPLETED
    await world.run_until_final()
    assert (await world.chain_task(task)).state is TaskState.PAID
    assert world.view(task).paid is not None
    await assert_reconciled(world)


async def test_result_after_signed_refund_is_rejected(world: PayWorld) -> None:
    task = world.submit_one(reward_wei=REWARD)
    await world.run_until_final(times=1)
    (lease,) = world.claim(ALICE)
    world.cancel(task)
    world.advance(61.0)
    await world.rounds()
    result = world.complete(ALICE, lease)
    assert isinstance(result, Refusal)
    await world.run_until_final()
    assert (await world.chain_task(task)).state is TaskState.FAILED
    assert world.view(task).status == "cancelled"
    await assert_reconciled(world)
