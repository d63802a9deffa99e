"""Tests for payment channels on a real node: funding, redemption and ledger synchronisation."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from eth_account import Account

from harness.chain.failures import FlakyRpc
from harness.chain.pay_world import ALICE, BOB, REWARD, PayWorld, assert_reconciled
from harness.ledger import new_task
from harness.services.hardhat import ETHER, Chain
from rendezvous.chain import escrow
from rendezvous.chain.keys import LocalSigner
from rendezvous.chain.rpc import Rpc
from rendezvous.ledger.models.base import WorkerRef
from rendezvous.ledger.money.ops import AddIntent, IntentKind, IntentState
from rendezvous.ledger.money.reader import MoneyReader
from swarm.errors import RpcError
from swarm.eth.calldata import redeem_data, release_data
from swarm.eth.vouchers import Escrow, Voucher, compact_signature, sign_voucher, voucher_digest, voucher_signer
from swarm.model import Settle, TaskId

EXIT_DELAY_S = 3600


def submit(world: PayWorld, count: int = 4) -> list[TaskId]:
    return world.submit(*(new_task(reward_wei=REWARD) for _ in range(count)), settle=Settle.CHANNEL)


def work(world: PayWorld, count: int = 1, who: WorkerRef = ALICE) -> list[TaskId]:
    return [world.run_task(who, content=bytes([number])) for number in range(count)]


def voucher_of(world: PayWorld, since_wei: int = 0, who: WorkerRef = ALICE) -> tuple[Voucher, bytes]:
    """Return the voucher and signature that the root would issue now."""
    page = MoneyReader(world.reader).vouchers_since(world.signer.address, who.address, since_wei=since_wei)
    assert page is not None
    voucher = Voucher(
        requester=world.signer.address,
        worker=who.address,
        cumulative_wei=page.cumulative_wei,
        tasks_root=page.tasks_root,
    )
    assert isinstance(world.signer, LocalSigner)
    digest = voucher_digest(Escrow(chain_id=world.chain_id, address=world.contract), voucher)
    return voucher, compact_signature(world.signer.sign_digest(digest))


async def send(rpc: Rpc, key: bytes, contract: str, data: bytes, *, value_wei: int = 0) -> None:
    """Send a transaction without going through the outbox."""
    sender = LocalSigner(key)
    await rpc.call("hardhat_setBalance", sender.address, hex(ETHER))
    signed = sender.sign_transaction(
        {
            "type": 2,
            "chainId": int(await rpc.call("eth_chainId"), 16),
            "nonce": int(await rpc.call("eth_getTransactionCount", sender.address, "latest"), 16),
            "to": contract,
            "data": "0x" + data.hex(),
            "value": value_wei,
            "gas": 300_000,
            "maxFeePerGas": 100 * 10**9,
            "maxPriorityFeePerGas": 10**9,
        }
    )
    await rpc.call("eth_sendRawTransaction", "0x" + signed.raw.hex())


@contextmanager
def reverts_with(error: str) -> Iterator[None]:
    """Assert that the block reverts with this contract error."""
    with pytest.raises(RpcError) as exc_info:
        yield
    revert = escrow.decode_error(exc_info.value.data)
    assert revert is not None
    assert revert.name == error


def key_of(name: str) -> bytes:
    return hashlib.sha256(name.encode()).digest()


async def covered(world: PayWorld) -> None:
    """Run until pending collateral is final and recorded in the ledger."""
    await world.run_until_final()
    await world.follow()


async def test_channel_is_funded_after_first_accepted_task(world: PayWorld, chain: Chain) -> None:
    submit(world, 30)
    await world.claim_key()
    await world.run_until_final()
    assert world.intents() == []  # no work has been done yet
    (task,) = work(world)
    await covered(world)
    channel = await world.channel(ALICE.address)
    assert (channel.locked_wei, channel.settled_wei) == (30 * REWARD, 0)
    assert world.view(task).on_chain
    assert world.view(task).paid is None
    await assert_reconciled(world)

    work(world, 3)
    await covered(world)
    assert len(world.intents()) == 1  # no top-up is needed yet
    voucher, signature = voucher_of(world)
    assert voucher.cumulative_wei == 4 * REWARD
    assert voucher_signer(Escrow(chain_id=world.chain_id, address=world.contract), voucher, signature) == (
        world.signer.address
    )
    assert chain.contract == world.contract


async def test_third_party_redemption_marks_tasks_paid(world: PayWorld) -> None:
    submit(world)
    await world.claim_key()
    completed = work(world, 3)
    await covered(world)
    voucher, signature = voucher_of(world)
    world.sender = None  # the root is gone
    before = await world.ether(ALICE.address)
    await send(world.rpc, key_of("a relayer"), world.contract, redeem_data(voucher, signature))
    assert await world.ether(ALICE.address) - before == 3 * REWARD
    channel = await world.channel(ALICE.address)
    assert channel.settled_wei == 3 * REWARD

    await world.follow()
    assert [world.view(task).paid for task in completed] == [None] * 3  # it isn't final yet
    await world.run_until_final()
    await world.follow()
    assert all(world.view(task).paid for task in completed)
    row = MoneyReader(world.reader).channel(world.signer.address, ALICE.address)
    assert row is not None
    assert (row.settled_wei, row.locked_wei) == (channel.settled_wei, channel.locked_wei)
    await assert_reconciled(world)


async def test_replayed_and_stale_vouchers_pay_nothing(world: PayWorld) -> None:
    submit(world)
    await world.claim_key()
    work(world, 1)
    await covered(world)
    older = voucher_of(world)
    work(world, 1)
    newer = voucher_of(world)
    assert newer[0].cumulative_wei == 2 * REWARD
    await send(world.rpc, key_of("alice"), world.contract, redeem_data(*newer))
    for replayed in (newer, older):
        with reverts_with("NothingDue"):
            await send(world.rpc, key_of("mallory"), world.contract, redeem_data(*replayed))
    assert (await world.channel(ALICE.address)).settled_wei == 2 * REWARD


async def test_forged_and_altered_vouchers_are_rejected(world: PayWorld) -> None:
    submit(world)
    await world.claim_key()
    work(world, 1)
    await covered(world)
    voucher, signature = voucher_of(world)
    deployment = Escrow(chain_id=world.chain_id, address=world.contract)
    inflated = Voucher(
        requester=voucher.requester,
        worker=voucher.worker,
        cumulative_wei=voucher.cumulative_wei * 3,
        tasks_root=voucher.tasks_root,
    )
    for forged in (signature, sign_voucher(deployment, inflated, key_of("mallory"))):
        with reverts_with("WrongSigner"):
            await send(world.rpc, key_of("mallory"), world.contract, redeem_data(inflated, forged))
    redirected = Voucher(
        requester=voucher.requester,
        worker=BOB.address,
        cumulative_wei=voucher.cumulative_wei,
        tasks_root=voucher.tasks_root,
    )
    with reverts_with("WrongSigner"):
        await send(world.rpc, key_of("bob"), world.contract, redeem_data(redirected, signature))


async def test_queued_funding_survives_crash(world: PayWorld) -> None:
    submit(world)
    await world.claim_key()
    work(world, 2)
    (fund,) = world.intents()
    assert (fund.kind, fund.state) == (IntentKind.FUND, IntentState.QUEUED)
    world.close()  # killed: nothing was sent
    world.open()
    world.sender = world.follower = None
    assert (await world.channel(ALICE.address)).locked_wei == 0
    await covered(world)
    voucher, signature = voucher_of(world)
    assert voucher.cumulative_wei == 2 * REWARD
    # The signature is identical after another restart.
    world.close()
    world.open()
    assert voucher_of(world) == (voucher, signature)
    await assert_reconciled(world)


async def test_crash_after_sending_does_not_duplicate_funding(world: PayWorld) -> None:
    await world.rpc.call("evm_setAutomine", False)
    submit(world)
    await world.claim_key()
    work(world, 2)
    await world.one_round()
    assert [each.state for each in world.intents()] == [IntentState.SIGNED]
    world.close()
    world.open()
    world.sender = None
    await world.rpc.call("evm_mine")
    await world.rpc.call("evm_setAutomine", True)
    await covered(world)
    assert (await world.channel(ALICE.address)).locked_wei == world.intents()[0].amount_wei
    await assert_reconciled(world)


async def test_reorged_funding_is_resent_once(world: PayWorld) -> None:
    submit(world)
    await world.claim_key()
    snapshot = await world.rpc.call("evm_snapshot")
    work(world, 2)
    await world.rounds()
    assert (await world.channel(ALICE.address)).locked_wei > 0
    await world.rpc.call("evm_revert", snapshot)
    await world.rpc.call("evm_mine")
    assert (await world.channel(ALICE.address)).locked_wei == 0
    await covered(world)
    assert (await world.channel(ALICE.address)).locked_wei == world.intents()[0].amount_wei
    await assert_reconciled(world)


def request_exit(world: PayWorld, who: WorkerRef = ALICE) -> None:
    payer = world.signer.address
    op = AddIntent(kind=IntentKind.EXIT, key=f"{payer}:{who.address}:1", sender=payer, amount_wei=0, payee=who.address)
    assert world.apply(op)


async def pass_time(world: PayWorld, seconds: int) -> None:
    """Advance both the chain's clock and the ledger's."""
    await world.rpc.call("evm_increaseTime", seconds)
    await world.rpc.call("evm_mine")
    block = await world.rpc.call("eth_getBlockByNumber", "latest", False)
    world.now = max(world.now, float(int(block["timestamp"], 16)))
    world.advance(0.0)  # expire old tasks


async def test_worker_can_redeem_during_exit_and_root_reclaims_rest(world: PayWorld) -> None:
    submit(world, 10)
    await world.claim_key()
    work(world, 2)
    await covered(world)
    voucher, signature = voucher_of(world)
    request_exit(world)
    await covered(world)
    row = MoneyReader(world.reader).channel(world.signer.address, ALICE.address)
    assert row is not None
    assert row.exit_at
    closing = world.intents()[-1]
    assert (closing.kind, closing.state) == (IntentKind.CLOSE, IntentState.QUEUED)
    await world.rounds()
    assert world.intents()[-1].state is IntentState.QUEUED  # the exit delay has not elapsed

    before = await world.ether(ALICE.address)
    await send(world.rpc, key_of("mallory"), world.contract, redeem_data(voucher, signature))
    assert await world.ether(ALICE.address) - before == 2 * REWARD
    left_wei = (await world.channel(ALICE.address)).locked_wei
    await pass_time(world, EXIT_DELAY_S + 120)
    balance = await world.balance()
    await covered(world)
    assert await world.balance() - balance == left_wei > 0
    assert world.intents()[-1].state is IntentState.DONE
    await assert_reconciled(world)
    # The old voucher still pays nothing, and new work is funded again.
    with reverts_with("NothingDue"):
        await send(world.rpc, key_of("mallory"), world.contract, redeem_data(voucher, signature))
    submit(world, 1)
    work(world, 1)
    await covered(world)
    newer, signed = voucher_of(world, since_wei=2 * REWARD)
    await send(world.rpc, key_of("mallory"), world.contract, redeem_data(newer, signed))
    assert (await world.channel(ALICE.address)).settled_wei == 3 * REWARD


async def test_unredeemed_earnings_are_funded_again_after_exit(world: PayWorld) -> None:
    submit(world, 10)
    await world.claim_key()
    work(world, 2)
    await covered(world)
    request_exit(world)
    await covered(world)
    await pass_time(world, EXIT_DELAY_S + 120)
    await covered(world)
    assert (await world.channel(ALICE.address)).locked_wei == 0
    await covered(world)  # the earnings are still owed
    assert (await world.channel(ALICE.address)).locked_wei == 2 * REWARD
    await send(world.rpc, key_of("alice"), world.contract, redeem_data(*voucher_of(world)))
    assert (await world.channel(ALICE.address)).settled_wei == 2 * REWARD
    await assert_reconciled(world)


async def test_redemption_is_noticed_although_its_log_appears_late(
    world: PayWorld, chain: Chain, flaky_rpc: FlakyRpc
) -> None:
    submit(world)
    await world.claim_key()
    (task,) = work(world)
    await covered(world)
    await send(world.rpc, key_of("alice"), world.contract, redeem_data(*voucher_of(world)))
    flaky_rpc.tamper = lambda method, _, result: [] if method == "eth_getLogs" else result
    await chain.mine(20)
    await world.follow()
    assert not world.view(task).paid

    flaky_rpc.tamper = None
    await chain.mine()
    assert await world.follow() == 1
    assert world.view(task).paid
    await chain.mine()
    assert await world.follow() == 0  # each event causes one refresh


async def test_funding_cancels_pending_exit(world: PayWorld) -> None:
    submit(world, 10)
    await world.claim_key()
    work(world, 1)
    await covered(world)
    request_exit(world)
    await covered(world)
    submit(world, 20)
    world.run_task(content=b"more")
    for number in range(12):  # enough work to trigger a top-up
        world.run_task(content=bytes([number]))
    await covered(world)
    row = MoneyReader(world.reader).channel(world.signer.address, ALICE.address)
    assert row is not None
    assert row.exit_at is None
    await pass_time(world, EXIT_DELAY_S + 120)
    await covered(world)
    closing = next(intent for intent in world.intents() if intent.kind is IntentKind.CLOSE)
    assert closing.state is IntentState.DONE  # nothing left to reclaim
    assert (await world.channel(ALICE.address)).locked_wei > 0
    await assert_reconciled(world)


async def test_worker_is_still_paid_after_releasing_collateral(world: PayWorld) -> None:
    submit(world, 6)
    await world.claim_key()
    work(world, 1)
    await covered(world)
    await send(world.rpc, key_of("alice"), world.contract, release_data(world.signer.address))
    await world.run_until_final()
    await world.follow()
    assert voucher_count(world) == 0
    await world.rounds()
    await covered(world)  # the debt is funded again
    voucher, signature = voucher_of(world)
    await send(world.rpc, key_of("alice"), world.contract, redeem_data(voucher, signature))
    assert (await world.channel(ALICE.address)).settled_wei == REWARD
    await assert_reconciled(world)


def voucher_count(world: PayWorld) -> int:
    row = MoneyReader(world.reader).channel(world.signer.address, ALICE.address)
    assert row is not None
    return row.covered


async def test_earnings_during_pending_funding_are_covered_by_next(world: PayWorld) -> None:
    submit(world, 40)
    await world.claim_key()
    work(world, 1)
    await world.one_round()  # mined but not final, so its target is fixed
    for number in range(1, 30):
        world.run_task(content=bytes([number]))
    for _ in range(3):
        await world.rpc.call("evm_mine")
    await world.follow()  # the outbox has not finalised the funding, so no top-up is queued yet
    await covered(world)
    await covered(world)
    row = MoneyReader(world.reader).channel(world.signer.address, ALICE.address)
    assert row is not None
    assert row.covered == 30
    assert (await world.channel(ALICE.address)).locked_wei >= 30 * REWARD
    await assert_reconciled(world)


async def test_unaffordable_channel_does_not_block_others(world: PayWorld) -> None:
    world.submit(new_task(reward_wei=10**22), settle=Settle.CHANNEL)
    await world.claim_key()
    work(world, 1, ALICE)
    submit(world, 2)
    work(world, 2, BOB)
    await covered(world)
    assert (await world.channel(BOB.address)).locked_wei >= 2 * REWARD
    assert (await world.channel(ALICE.address)).locked_wei == 0


async def test_channels_and_per_task_escrow_coexist(world: PayWorld) -> None:
    submit(world, 2)
    await world.claim_key()
    by_voucher = work(world, 2)
    (by_task,) = world.submit(new_task(reward_wei=REWARD))
    assert work(world, 1) == [by_task]
    await covered(world)
    await send(world.rpc, key_of("alice"), world.contract, redeem_data(*voucher_of(world)))
    await world.run_until_final()
    await world.follow()
    assert all(world.view(task).paid for task in (*by_voucher, by_task))
    assert (await world.chain_task(by_task)).state is escrow.TaskState.PAID
    assert all([(await world.chain_task(task)).state is escrow.TaskState.NONE for task in by_voucher])
    assert Account.from_key(key_of("alice")).address == ALICE.address
    await assert_reconciled(world)
