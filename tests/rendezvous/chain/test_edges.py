"""Tests for each outbox state transition and failure mode on a real chain.

Afterwards, the ledger and the chain must agree exactly, with each funding settled once.
"""

from __future__ import annotations

import shutil
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from harness.chain.failures import SEND, FlakyRpc, Killed
from harness.chain.pay_world import ALICE, BOB, FAST_RULES, REWARD, PayWorld, assert_reconciled
from harness.ledger import new_task
from harness.services.hardhat import ETHER, Chain, fresh_chain, running_hardhat
from rendezvous.chain import escrow
from rendezvous.chain.escrow import TaskState
from rendezvous.chain.failed_batches import RETRY_S
from rendezvous.chain.rpc import open_rpc
from rendezvous.chain.sender_journal import SenderLost
from rendezvous.chain.view import ChainAlertCode, OutboxRules
from rendezvous.ledger.money.ops import (
    AddIntent,
    ClaimSender,
    IntentKind,
    IntentState,
    ResumeSender,
    RetryParked,
    SenderHeld,
)
from rendezvous.ledger.money.reader import MoneyReader
from swarm.errors import RpcUnreachable
from swarm.eth import calldata
from swarm.eth.vouchers import chain_task_id
from swarm.model import Status, TaskId
from tests.rendezvous.chain.edges import nonce, restart_root, send_foreign, transaction_states

# ── crashes in each state ─────────────────────────────────────────────────────────────────────────────────────────


async def test_root_killed_while_queued(chain: Chain, world: PayWorld) -> None:
    task = world.submit_one(reward_wei=REWARD)
    await restart_root(world)
    await world.rounds()
    world.run_task()
    await restart_root(world)
    await world.run_until_final()
    assert world.view(task).paid is not None
    assert await nonce(chain) == 2
    await assert_reconciled(world)


async def test_root_killed_after_signing_before_sending(chain: Chain, world: PayWorld, flaky_rpc: FlakyRpc) -> None:
    world.submit_one(reward_wei=REWARD)
    flaky_rpc.die_before_send = True
    with pytest.raises(Killed):
        await world.rounds()
    assert transaction_states(world) == ["signed"]
    assert flaky_rpc.sent == []
    flaky_rpc.die_before_send = False
    await restart_root(world)
    await world.rounds()
    world.run_task()
    await world.run_until_final()
    assert await nonce(chain) == 2  # the stored bytes were sent, nothing else was signed
    await assert_reconciled(world)


async def test_root_killed_after_sending_before_response(chain: Chain, world: PayWorld, flaky_rpc: FlakyRpc) -> None:
    await chain.automine(False)
    world.submit_one(reward_wei=REWARD)
    flaky_rpc.die_after_send = True
    with pytest.raises(Killed):
        await world.rounds()
    assert transaction_states(world) == ["signed"]
    flaky_rpc.die_after_send = False
    await restart_root(world)
    await world.rounds()
    assert transaction_states(world) == ["sent"]
    await chain.mine(3)
    await world.rounds()
    world.run_task()
    await world.run_until_final()
    assert await nonce(chain) == 2
    await assert_reconciled(world)


async def test_root_killed_after_mining(chain: Chain, world: PayWorld) -> None:
    world.submit_one(reward_wei=REWARD)
    await world.rounds()
    assert transaction_states(world) == ["mined"]
    await restart_root(world)
    world.run_task()
    await world.rounds()
    await chain.mine(2)
    await world.rounds()
    assert transaction_states(world) == ["final", "mined"]
    await restart_root(world)
    await world.run_until_final()
    assert await nonce(chain) == 2
    await assert_reconciled(world)


async def test_stale_holder_cannot_sign(chain: Chain, world: PayWorld) -> None:
    await world.claim_key()
    paused = world.sender
    assert paused is not None
    await world.claim_key()  # the next start of the same root
    world.submit_one(reward_wei=REWARD)
    with pytest.raises(SenderLost):
        await paused.round()
    assert await nonce(chain) == 0
    await world.rounds()
    assert await nonce(chain) == 1


async def test_second_root_waits_for_claim_to_expire(world: PayWorld) -> None:
    row = await world.claim_key("one")
    claim = ClaimSender(
        address=row.address,
        holder="two",
        chain_id=row.chain_id,
        contract=row.contract,
        nonce=0,
        anchor_number=0,
        anchor_hash="",
        balance_wei=0,
    )
    for _ in range(4):
        assert isinstance(world.apply(claim), SenderHeld)
        world.now += 30
        await world.rounds()  # an idle sender still sends heartbeats
    world.now += 61
    takeover = world.apply(claim)
    assert not isinstance(takeover, SenderHeld)
    assert takeover.epoch == row.epoch + 1


# ── mempool ───────────────────────────────────────────────────────────────────────────────────────────────────────


async def test_pending_transaction_does_not_mark_task(chain: Chain, world: PayWorld) -> None:
    await chain.automine(False)
    task = world.submit_one(reward_wei=REWARD)
    await world.rounds()
    world.run_task()
    await world.rounds()
    assert transaction_states(world) == ["sent"]
    assert world.view(task).on_chain is None
    await world.run_until_final()
    await assert_reconciled(world)


async def test_timeout_after_node_accepted_transaction(chain: Chain, world: PayWorld, flaky_rpc: FlakyRpc) -> None:
    await chain.automine(False)
    world.submit_one(reward_wei=REWARD)
    flaky_rpc.silent_after_send = True
    with pytest.raises(RpcUnreachable):
        await world.rounds()
    assert transaction_states(world) == ["sent"]
    flaky_rpc.silent_after_send = False
    await world.rounds()
    assert len(flaky_rpc.sent) == 1  # the node has it, so it is not resent
    await world.run_until_final(times=1)
    world.run_task()
    await world.run_until_final()
    assert await nonce(chain) == 2
    await assert_reconciled(world)


async def test_resending_known_transaction_is_harmless(chain: Chain, world: PayWorld, flaky_rpc: FlakyRpc) -> None:
    await chain.automine(False)
    world.submit_one(reward_wei=REWARD)
    flaky_rpc.tamper = lambda method, _params, result: None if method == "eth_getTransactionByHash" else result
    await world.one_round()
    await world.one_round()  # resent, and rejected as "Known transaction"
    assert len(flaky_rpc.sent) == 2
    assert len(set(flaky_rpc.sent)) == 1
    flaky_rpc.tamper = None
    await world.run_until_final(times=1)
    world.run_task()
    await world.run_until_final()
    await assert_reconciled(world)


async def test_dropped_transaction_is_sent_again_unchanged(chain: Chain, world: PayWorld, flaky_rpc: FlakyRpc) -> None:
    await chain.automine(False)
    world.submit_one(reward_wei=REWARD)
    await world.rounds()
    (first,) = flaky_rpc.sent
    (transaction,) = MoneyReader(world.reader).backlog(chain.signer.address, now=world.now).transactions  # type: ignore[union-attr]
    assert await chain.rpc.call("hardhat_dropTransaction", transaction.attempts[0].hash)
    await world.rounds()
    assert flaky_rpc.sent == [first, first]
    await world.run_until_final(times=1)
    world.run_task()
    await world.run_until_final()
    await assert_reconciled(world)


async def test_rejected_transaction_is_resent_once_per_sweep(
    chain: Chain, world: PayWorld, flaky_rpc: FlakyRpc
) -> None:
    await world.claim_key()
    await chain.automine(False)
    world.submit_one(reward_wei=REWARD)
    await world.rounds()
    await send_foreign(chain, at=0)  # replaces ours in the mempool with higher fees
    for sends in (2, 3):
        outcome = await world.one_round()
        assert not outcome.progressed  # a sweep ends here
        assert outcome.pending
        assert len(flaky_rpc.sent) == sends
    assert len(set(flaky_rpc.sent)) == 1


async def test_latest_attempt_replaces_cheaper_one_after_reorg(
    chain: Chain, world: PayWorld, flaky_rpc: FlakyRpc
) -> None:
    await world.claim_key()
    await chain.automine(False)
    snapshot = await chain.rpc.call("evm_snapshot")
    task = world.submit_one(reward_wei=REWARD)
    await world.rounds()
    (cheap,) = flaky_rpc.sent
    for _ in range(3):
        await chain.rpc.call("hardhat_setNextBlockBaseFeePerGas", hex(50 * 10**9))
        await chain.mine()
    await world.rounds()
    *_, expensive = flaky_rpc.sent
    assert expensive != cheap
    assert await chain.rpc.call("evm_revert", snapshot)
    await chain.rpc.call(SEND, cheap)  # rebroadcast by another node
    await world.rounds()
    assert flaky_rpc.sent[-1] == expensive
    await world.run_until_final(times=1)
    assert world.view(task).on_chain is not None
    world.run_task()
    await world.run_until_final()
    assert await nonce(chain) == 2
    await assert_reconciled(world)


async def test_stuck_transaction_gets_higher_fees_at_the_same_nonce(chain: Chain, world: PayWorld) -> None:
    await chain.automine(False)
    world.submit_one(reward_wei=REWARD)
    await world.rounds()
    (before,) = MoneyReader(world.reader).backlog(chain.signer.address, now=world.now).transactions  # type: ignore[union-attr]
    expensive = before.attempts[0].max_fee_wei + 10**9
    for _ in range(3):
        await chain.rpc.call("hardhat_setNextBlockBaseFeePerGas", hex(expensive))
        await chain.mine()
    await world.rounds()
    (after,) = MoneyReader(world.reader).backlog(chain.signer.address, now=world.now).transactions  # type: ignore[union-attr]
    old, new = after.attempts
    assert after.nonce == before.nonce
    assert new.max_fee_wei * 8 >= old.max_fee_wei * 9
    assert new.tip_wei * 8 >= old.tip_wei * 9
    await world.run_until_final()
    assert transaction_states(world)[0] in ("final", "buried")
    world.run_task()
    await world.run_until_final()
    assert await nonce(chain) == 2
    await assert_reconciled(world)


async def test_fees_above_the_cap_are_never_offered(chain: Chain, world: PayWorld) -> None:
    block = await chain.rpc.call("eth_getBlockByNumber", "latest", False)
    cap = int(block["baseFeePerGas"], 16) // 2
    world.rules = OutboxRules(finality_blocks=2, max_fee_wei=cap, linger_s=0.0)
    world.submit_one(reward_wei=REWARD)
    await world.rounds()
    assert transaction_states(world) == []
    assert world.condition_codes == {ChainAlertCode.CHAIN_DEAR}
    world.rules = FAST_RULES
    await world.claim_key()
    await world.rounds()
    assert transaction_states(world) == ["mined"]


async def test_empty_wallet_is_reported_and_recovers_after_top_up(chain: Chain, world: PayWorld) -> None:
    await chain.rpc.call("hardhat_setBalance", chain.signer.address, hex(REWARD // 2))
    world.submit_one(reward_wei=REWARD)
    await world.rounds()
    assert world.condition_codes == {ChainAlertCode.WALLET_EMPTY}
    await chain.rpc.call("hardhat_setBalance", chain.signer.address, hex(ETHER))
    await world.run_until_final(times=1)
    world.run_task()
    await world.run_until_final()
    await assert_reconciled(world)


async def test_partial_balance_funds_affordable_tasks(chain: Chain, world: PayWorld) -> None:
    reward = ETHER
    await chain.rpc.call("hardhat_setBalance", chain.signer.address, hex(3 * ETHER + ETHER // 2))
    world.submit(*(new_task(reward_wei=reward) for _ in range(5)))
    await world.rounds()
    await chain.mine(2)
    await world.rounds()
    assert sum(intent.state is IntentState.DONE for intent in world.intents()) == 3
    await chain.rpc.call("hardhat_setBalance", chain.signer.address, hex(10 * ETHER))
    await world.run_until_final()
    assert all(intent.state is IntentState.DONE for intent in world.intents())


# ── reverts ───────────────────────────────────────────────────────────────────────────────────────────────────────


async def test_reverted_funding_is_retried_with_new_deadline(chain: Chain, world: PayWorld) -> None:
    await chain.automine(False)
    tasks = world.submit(*(new_task(reward_wei=REWARD) for _ in range(3)))
    await world.rounds()
    snapshot = await chain.rpc.call("evm_snapshot")
    assert snapshot
    await chain.rpc.call("evm_increaseTime", 91 * 86_400)  # mined after its deadline
    await chain.mine(1)
    await world.rounds()
    assert transaction_states(world) == ["mined"]
    assert [world.view(task).on_chain for task in tasks] == [None] * 3
    await chain.mine(2)
    await world.rounds()
    assert transaction_states(world) == ["reverted"]
    world.advance(RETRY_S)
    await world.run_until_final()
    for _ in tasks:
        world.run_task()
    await world.run_until_final()
    assert [(await world.chain_task(task)).state for task in tasks] == [TaskState.PAID] * 3
    await assert_reconciled(world)


def task_slot(requester: str, task: bytes) -> str:
    """Return a task's storage slot. ``_tasks`` is the contract's fourth slot."""
    from eth_utils.crypto import keccak

    outer = keccak(bytes.fromhex(requester[2:]).rjust(32, b"\0") + (3).to_bytes(32))
    return "0x" + keccak(task + outer).hex()


async def test_reverted_batch_isolates_invalid_item_and_pays_others(chain: Chain, world: PayWorld) -> None:
    tasks = world.submit(*(new_task(reward_wei=REWARD) for _ in range(4)))
    await world.run_until_final(times=1)
    for _ in tasks:
        world.run_task()
    await chain.automine(False)
    await world.rounds()
    bad = chain_task_id(tasks[1], 1)
    slot = task_slot(chain.signer.address, bad)
    good = await chain.rpc.call("eth_getStorageAt", chain.contract, slot, "latest")
    assert int(good, 16) >> 136 == TaskState.OPEN
    await chain.rpc.call("hardhat_setStorageAt", chain.contract, slot, "0x" + "0" * 64)
    await chain.mine(3)
    await world.rounds()
    assert transaction_states(world)[1] == "reverted"
    await chain.mine(3)
    await world.rounds()
    paid = [world.view(task).paid is not None for task in tasks]
    assert paid == [True, False, True, True]
    blamed = next(each for each in world.intents() if each.task == tasks[1] and each.kind is IntentKind.COMPLETE)
    assert (blamed.state, blamed.tries) == (IntentState.QUEUED, 1)
    assert blamed.note == f"TaskNotOpen(0x{bad.hex()})"

    for _ in range(2):  # tries count per item; the third parks it, with an alert
        world.now += 3600
        await world.rounds()
    assert ChainAlertCode.PARKED in world.condition_codes
    await chain.rpc.call("hardhat_setStorageAt", chain.contract, slot, good)
    assert world.apply(RetryParked(address=chain.signer.address)) == 1
    await world.run_until_final()
    assert world.view(tasks[1]).paid is not None
    await assert_reconciled(world)


async def test_permanently_failing_funding_fails_task(chain: Chain, world: PayWorld) -> None:
    task, sibling = world.submit(new_task(reward_wei=REWARD), new_task(reward_wei=REWARD))
    slot = task_slot(chain.signer.address, chain_task_id(task, 1))
    spent = hex(TaskState.FAILED << 136 | REWARD)
    await chain.rpc.call("hardhat_setStorageAt", chain.contract, slot, "0x" + spent[2:].rjust(64, "0"))
    for _ in range(4):
        world.now += 3600
        await world.rounds()
    view = world.view(task)
    assert (view.status, view.reason) == (Status.FAILED, "funding_failed")
    assert view.detail is not None
    assert view.detail.startswith("TaskExists")
    assert world.transitions(task)[-1] == "funding_failed"
    (lease,) = world.claim(ALICE, want=5)  # only the other task is granted
    assert lease.task == sibling
    assert ChainAlertCode.PARKED in world.condition_codes
    assert world.replay(task) == [Status.PENDING]  # a new generation is a new id on the chain
    world.complete(ALICE, lease)
    world.run_task()
    await world.run_until_final()
    assert (await world.chain_task(task, 2)).state is TaskState.PAID


# ── reorgs ────────────────────────────────────────────────────────────────────────────────────────────────────────


async def test_reorg_before_finality_sends_the_same_bytes_again(
    chain: Chain, world: PayWorld, flaky_rpc: FlakyRpc
) -> None:
    await world.claim_key()
    await chain.automine(False)
    task = world.submit_one(reward_wei=REWARD)
    snapshot = await chain.rpc.call("evm_snapshot")
    await world.rounds()
    await chain.mine(1)
    await world.rounds()
    assert transaction_states(world) == ["mined"]
    assert await chain.rpc.call("evm_revert", snapshot)
    await chain.rpc.call("evm_increaseTime", 7)
    await chain.mine(1)  # another block at that height, without it
    await world.rounds()
    assert transaction_states(world) == ["sent"]
    assert flaky_rpc.sent[0] == flaky_rpc.sent[-1]
    await world.run_until_final(times=1)
    assert world.view(task).on_chain is not None
    world.run_task()
    await world.run_until_final()
    assert await nonce(chain) == 2
    await assert_reconciled(world)


async def test_payment_is_restored_after_deep_reorg(chain: Chain, world: PayWorld) -> None:
    await world.claim_key()
    await chain.automine(False)
    task = world.submit_one(reward_wei=REWARD)
    await world.run_until_final(times=1)
    snapshot = await chain.rpc.call("evm_snapshot")
    world.run_task()
    await world.run_until_final(times=1)
    assert world.view(task).paid is not None
    assert await chain.rpc.call("evm_revert", snapshot)
    await world.rounds()
    assert world.view(task).paid is not None  # a shorter chain is inconclusive
    for _ in range(6):
        await chain.rpc.call("evm_increaseTime", 5)
        await chain.mine(1)
    await world.rounds()
    await world.run_until_final(times=2)
    assert world.view(task).paid is not None
    assert await nonce(chain) == 2
    await assert_reconciled(world)


async def test_reorg_clears_marks_until_final_again(chain: Chain, world: PayWorld, flaky_rpc: FlakyRpc) -> None:
    await world.claim_key()
    await chain.automine(False)
    task = world.submit_one(reward_wei=REWARD)
    snapshot = await chain.rpc.call("evm_snapshot")
    await world.run_until_final(times=1)
    assert world.view(task).on_chain is not None
    assert await chain.rpc.call("evm_revert", snapshot)
    await chain.rpc.call("evm_increaseTime", 5)
    await chain.mine(5)
    await world.one_round()
    assert world.view(task).on_chain is None
    world.run_task()
    await world.rounds()
    assert [each.state for each in world.intents()] == [IntentState.SIGNED, IntentState.QUEUED]  # no payment now
    await world.run_until_final()
    assert world.view(task).paid is not None
    await assert_reconciled(world)


# ── foreign transactions and node failures ────────────────────────────────────────────────────────────────────────


async def test_foreign_nonce_stops_sender_until_resumed(chain: Chain, world: PayWorld, flaky_rpc: FlakyRpc) -> None:
    await world.claim_key()
    await chain.automine(False)
    task = world.submit_one(reward_wei=REWARD)
    await world.rounds()
    await send_foreign(chain, at=0)  # replaces ours: its fees are higher
    await chain.mine(1)
    await world.rounds()
    assert transaction_states(world) == ["foreign"]
    assert ChainAlertCode.SENDER_STOPPED in world.condition_codes
    sent = len(flaky_rpc.sent)
    await chain.mine(3)
    await world.rounds()
    assert transaction_states(world) == ["abandoned"]
    assert [each.state for each in world.intents()] == [IntentState.QUEUED]
    assert len(flaky_rpc.sent) == sent  # nothing is sent until the operator resumes
    assert world.apply(ResumeSender(address=chain.signer.address, next_nonce=await nonce(chain)))
    await world.run_until_final(times=1)
    world.run_task()
    await world.run_until_final()
    assert world.view(task).paid is not None
    assert await nonce(chain) == 3
    await assert_reconciled(world)


async def test_foreign_nonce_while_idle_stops_the_sender(chain: Chain, world: PayWorld) -> None:
    await world.claim_key()
    await send_foreign(chain)
    await world.rounds()
    assert ChainAlertCode.SENDER_STOPPED in world.condition_codes
    world.submit_one(reward_wei=REWARD)
    await world.rounds()
    assert transaction_states(world) == []


async def test_two_roots_with_separate_ledgers_and_one_key(chain: Chain, world: PayWorld, tmp_path: Path) -> None:
    other = PayWorld(tmp_path / "other.sqlite", chain.rpc, chain.signer, chain.contract, chain_id=world.chain_id)
    await world.claim_key()
    await other.claim_key()
    own_task, other_task = world.submit_one(reward_wei=REWARD), other.submit_one(reward_wei=REWARD)
    await world.run_until_final(times=1)
    await other.rounds()
    assert ChainAlertCode.SENDER_STOPPED in other.condition_codes  # it signed nothing
    assert (await other.chain_task(other_task)).state is TaskState.NONE
    world.run_task()
    await world.run_until_final()
    assert world.view(own_task).paid is not None
    assert await nonce(chain) == 2
    await assert_reconciled(world)
    other.close()


@pytest.mark.hardhat
async def test_node_restarted_with_its_state_lost_stops_paying(tmp_path: Path) -> None:
    with running_hardhat() as node:
        async with open_rpc(node.url) as rpc:
            await rpc.call("evm_mine")
            chain = await fresh_chain(rpc)
            world = PayWorld(tmp_path / "l.sqlite", rpc, chain.signer, chain.contract, chain_id=31337)
            world.submit_one(reward_wei=REWARD)
            await world.run_until_final(times=1)
            world.run_task()
    with running_hardhat() as node:
        async with open_rpc(node.url) as rpc:
            new_chain = await fresh_chain(rpc)
            await rpc.call("hardhat_setBalance", chain.signer.address, hex(ETHER))
            await new_chain.mine(5)
            world.rpc = flaky_rpc = FlakyRpc(rpc)
            await world.claim_key()
            outcome = await world.one_round()
            assert [condition.code for condition in outcome.conditions] == [ChainAlertCode.CHAIN_LOST]
            assert outcome.conditions[0].urgent
            assert "restore the node's data" in outcome.conditions[0].hint
            assert flaky_rpc.sent == []
            assert not outcome.progressed
    world.close()


async def test_lagging_node_does_not_change_outcomes(chain: Chain, world: PayWorld, flaky_rpc: FlakyRpc) -> None:
    world.rules = OutboxRules(finality_blocks=2, watch_blocks=8, linger_s=0.0, foreign_nonce_grace_s=30.0)
    await world.claim_key()
    task = world.submit_one(reward_wei=REWARD)
    await world.run_until_final(times=1)
    assert world.view(task).on_chain is not None
    world.run_task()
    await world.one_round()

    def without_receipts(method: str, _params: Sequence[Any], result: Any) -> Any:
        return None if method in ("eth_getTransactionReceipt", "eth_getTransactionByHash") else result

    flaky_rpc.tamper = without_receipts  # one replica reports the nonce as used; another has no receipt
    for _ in range(3):
        await world.one_round()
        world.now += 5
    assert world.view(task).on_chain is not None
    assert ChainAlertCode.SENDER_STOPPED not in world.condition_codes
    assert MoneyReader(world.reader).sender(chain.signer.address).stopped is None  # type: ignore[union-attr]

    early = hex(await chain.head() - 4)

    def behind(method: str, params: Sequence[Any], result: Any) -> Any:
        if method == "eth_getBlockByNumber" and params[0] == "latest":
            return {**result, "number": early}
        return without_receipts(method, params, result)

    flaky_rpc.tamper = behind
    await world.one_round()
    assert world.view(task).on_chain is not None
    flaky_rpc.tamper = None
    await world.run_until_final()
    assert world.view(task).paid is not None
    assert await nonce(chain) == 2
    await assert_reconciled(world)


async def test_chain_outage_does_not_block_tasks(world: PayWorld, flaky_rpc: FlakyRpc) -> None:
    await world.claim_key()
    flaky_rpc.down = True
    task = world.submit_one(reward_wei=REWARD)
    world.run_task()
    with pytest.raises(RpcUnreachable):
        await world.rounds()
    flaky_rpc.down = False
    await world.run_until_final()
    assert world.view(task).paid is not None
    await assert_reconciled(world)


# ── task lifecycle ────────────────────────────────────────────────────────────────────────────────────────────────


async def test_replay_after_refund_is_funded_again_and_paid_once(chain: Chain, world: PayWorld) -> None:
    before = await chain.ether(ALICE.address)
    task = world.submit_one(reward_wei=REWARD)
    await world.rounds()
    world.fail_task(ALICE)
    await world.run_until_final()
    assert world.view(task).refunded is not None
    world.replay(task)
    assert (world.view(task).on_chain, world.view(task).refunded) == (None, None)
    await world.rounds()
    world.run_task(ALICE)
    await world.run_until_final()
    assert (await world.chain_task(task, 1)).state is TaskState.FAILED
    assert (await world.chain_task(task, 2)).state is TaskState.PAID
    view = world.view(task)
    assert view.paid is not None
    assert view.refunded is None
    assert await chain.ether(ALICE.address) == before + REWARD
    await assert_reconciled(world)


async def test_cancelled_and_expired_tasks_are_refunded_never_paid(world: PayWorld) -> None:
    cancelled, expired = world.submit(new_task(reward_wei=REWARD), new_task(reward_wei=REWARD, expires_in_s=10.0))
    await world.rounds()
    world.cancel(cancelled)
    world.advance(11.0)
    await world.run_until_final()
    for task in (cancelled, expired):
        assert (await world.chain_task(task)).state is TaskState.FAILED
        assert world.view(task).refunded is not None
        assert world.view(task).paid is None
    await assert_reconciled(world)


async def test_task_cancelled_between_signing_and_mining_is_refunded(chain: Chain, world: PayWorld) -> None:
    await chain.automine(False)
    task = world.submit_one(reward_wei=REWARD)
    await world.rounds()
    world.cancel(task)
    await world.run_until_final()
    assert (await world.chain_task(task)).state is TaskState.FAILED
    await assert_reconciled(world)


async def test_worker_that_rejects_ether_is_credited(chain: Chain, world: PayWorld) -> None:
    await chain.rpc.call("hardhat_setCode", BOB.address, "0x60006000fd")  # always reverts
    task = world.submit_one(reward_wei=REWARD)
    await world.rounds()
    world.run_task(BOB)
    await world.run_until_final()
    assert world.view(task).paid is not None
    data = calldata.balance_call(BOB.address).hex()
    credit = await chain.rpc.call("eth_call", {"to": chain.contract, "data": "0x" + data}, "latest")
    assert escrow.decode_balance(credit) == REWARD
    await chain.rpc.call("hardhat_setCode", BOB.address, "0x")


async def test_deposit_reaches_its_target_and_a_withdrawal_happens_once(chain: Chain, world: PayWorld) -> None:
    def add_intent(kind: IntentKind, key: str, amount: int) -> Any:
        return world.apply(
            AddIntent(kind=kind, key=key, sender=chain.signer.address, amount_wei=amount, payee=ALICE.address)
        )

    before = await chain.ether(ALICE.address)
    assert add_intent(IntentKind.DEPOSIT, "d1", 10 * REWARD)
    assert not add_intent(IntentKind.DEPOSIT, "d1", 10 * REWARD)
    await world.run_until_final(times=1)
    assert await world.balance() == 10 * REWARD
    assert add_intent(IntentKind.DEPOSIT, "d2", 4 * REWARD)  # already satisfied
    assert add_intent(IntentKind.WITHDRAW, "w1", 3 * REWARD)
    await world.run_until_final()
    assert await world.balance() == 7 * REWARD
    assert await chain.ether(ALICE.address) == before + 3 * REWARD
    world.submit_one(reward_wei=REWARD)  # funded from the escrow balance
    await world.run_until_final(times=1)
    assert await world.balance() == 6 * REWARD
    await assert_reconciled(world, all_settled=False)


async def test_ledger_restored_from_before_funding_detects_payments(
    chain: Chain, world: PayWorld, tmp_path: Path
) -> None:
    before = await chain.ether(ALICE.address)
    tasks: list[TaskId] = world.submit(*(new_task(reward_wei=REWARD) for _ in range(3)))
    world.close()
    shutil.copy(world.path, tmp_path / "backup.sqlite")
    world.open()
    await restart_root(world)
    await world.run_until_final(times=1)
    for _ in tasks:
        world.run_task()
    await world.run_until_final()
    restore(world, tmp_path / "backup.sqlite")
    for _ in tasks:
        world.run_task()
    await world.claim_key()
    await world.run_until_final()
    assert await chain.ether(ALICE.address) == before + 3 * REWARD
    assert all(world.view(task).paid is not None for task in tasks)
    await assert_reconciled(world)


async def test_restored_ledger_does_not_pay_twice(chain: Chain, world: PayWorld, tmp_path: Path) -> None:
    before = await chain.ether(ALICE.address)
    tasks: list[TaskId] = world.submit(*(new_task(reward_wei=REWARD) for _ in range(3)))
    await world.run_until_final(times=1)
    for _ in tasks:
        world.run_task()
    world.close()
    shutil.copy(world.path, tmp_path / "backup.sqlite")
    world.open()
    await restart_root(world)
    await world.run_until_final()
    assert await chain.ether(ALICE.address) == before + 3 * REWARD
    restore(world, tmp_path / "backup.sqlite")
    await world.claim_key()
    await world.rounds()
    assert ChainAlertCode.SENDER_STOPPED in world.condition_codes
    world.apply(ResumeSender(address=chain.signer.address, next_nonce=await nonce(chain)))
    await world.run_until_final()
    assert await chain.ether(ALICE.address) == before + 3 * REWARD
    assert all(world.view(task).paid is not None for task in tasks)
    await assert_reconciled(world)


def restore(world: PayWorld, backup: Path) -> None:
    """Replace the ledger with a backup."""
    world.close()
    for suffix in ("-wal", "-shm"):
        Path(f"{world.path}{suffix}").unlink(missing_ok=True)
    shutil.copy(backup, world.path)
    world.open()
