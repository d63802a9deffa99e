"""Tests for recovering from payment alerts while the root is running."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path

import pytest
from eth_account import Account

from harness.chain.pay_world import ALICE, REWARD, PayWorld, WorldLedger, assert_reconciled
from harness.ledger import new_task
from harness.services.hardhat import Chain, Hardhat
from rendezvous.chain.finality import Finality
from rendezvous.chain.recovery import MEMPOOL_WAIT_S, EventImporter, NonceChecker
from rendezvous.chain.view import ChainAlertCode
from rendezvous.cli import run
from rendezvous.ledger.backup import back_up, restore
from rendezvous.ledger.money.reader import MoneyReader
from rendezvous.ledger.policy.recovery import MAX_GRACE_S
from rendezvous.ledger.recovery import AdvanceRecovery, Cause
from tests.rendezvous.chain.test_edges import send_foreign


@pytest.fixture
def options(tmp_path: Path, hardhat: Hardhat, chain: Chain, world: PayWorld) -> list[str]:
    """Return the command-line options that select this root's ledger and key."""
    assert run(["init", "--data", str(tmp_path / "root")]) == 0
    keystore = tmp_path / "wallet.json"
    keystore.write_text(json.dumps(Account.encrypt(chain.key, "x", iterations=2)))
    keystore.chmod(0o600)
    ledger = f"sqlite:///{world.path}"
    return ["--data", str(tmp_path / "root"), "--ledger", ledger, "--chain-key", str(keystore)]


async def test_stopped_root_signs_again_after_wallet_resume(
    hardhat: Hardhat, chain: Chain, world: PayWorld, options: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    await world.claim_key()
    chain_options = ["--rpc", hardhat.url, "--contract", chain.contract]
    assert await asyncio.to_thread(run, ["wallet", "resume", *options, *chain_options]) == 2
    assert "are not stopped" in capsys.readouterr().err
    await send_foreign(chain)
    task = world.submit_one(reward_wei=REWARD)
    await world.rounds()
    assert ChainAlertCode.SENDER_STOPPED in world.condition_codes

    assert await asyncio.to_thread(run, ["wallet", "resume", *options, *chain_options]) == 2
    assert "a recovery must first account for" in capsys.readouterr().err
    for _ in range(3):
        await chain.rpc.call("evm_mine")
    await world.claim_key()
    await world.rounds()
    importer = EventImporter(WorldLedger(world), world.on_chain(Finality(world.rules)))
    assert await importer.run(world.sender.seen, world.sender.backlog)
    assert world.claim(ALICE) == []
    world.now += MAX_GRACE_S
    world.apply(AdvanceRecovery())
    await world.rounds()
    assert [condition.hint.endswith("swarm-root wallet resume") for condition in world.conditions] == [True]

    assert await asyncio.to_thread(run, ["wallet", "resume", *options, *chain_options]) == 0
    assert "from nonce 1\n" in capsys.readouterr().out
    await world.run_until_final(times=1)
    world.run_task()
    await world.run_until_final()
    assert world.view(task).paid is not None
    await assert_reconciled(world)


@pytest.mark.parametrize("signs_meanwhile", [False, True])
async def test_transaction_that_outlasts_a_recovery_needs_no_wallet_resume(
    chain: Chain, world: PayWorld, tmp_path: Path, signs_meanwhile: bool
) -> None:
    async def finish_recovery() -> None:
        await world.claim_key()
        await world.rounds()
        importer = EventImporter(WorldLedger(world), world.on_chain(Finality(world.rules)))
        assert await importer.run(world.sender.seen, world.sender.backlog)
        world.claim(ALICE)
        world.now += MAX_GRACE_S
        world.apply(AdvanceRecovery())

    async def mine() -> None:
        for _ in range(4):
            await chain.rpc.call("evm_mine")
            await world.rounds()

    await world.claim_key()
    await mine()
    await chain.rpc.call("evm_setAutomine", False)
    await send_foreign(chain)
    back_up(world.engine, tmp_path / "backup")
    world.close()
    restore(world.engine, tmp_path / "backup", now=world.now)
    world.open()
    world.apply(AdvanceRecovery())
    world.now += MEMPOOL_WAIT_S
    await finish_recovery()
    assert MoneyReader(world.reader).sender(chain.signer.address).stopped is None
    if signs_meanwhile:
        world.submit_one(reward_wei=REWARD)
        await world.rounds()

    await mine()
    assert await NonceChecker(WorldLedger(world), chain.rpc, chain.signer.address).check()
    await finish_recovery()

    assert MoneyReader(world.reader).sender(chain.signer.address).stopped is None
    assert MoneyReader(world.reader).recovery_state().cause == Cause.LATE_TRANSACTION


async def test_parked_intents_are_tried_again_after_wallet_retry(
    chain: Chain, world: PayWorld, options: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    assert await asyncio.to_thread(run, ["wallet", "retry", *options]) == 0
    assert "0 parked intents" in capsys.readouterr().out


async def test_unaffordable_funding_does_not_block_payments(chain: Chain, world: PayWorld) -> None:
    paid = world.submit_one(reward_wei=REWARD)
    await world.run_until_final(times=1)
    await chain.rpc.call("hardhat_setBalance", chain.signer.address, hex(10**17))
    unaffordable = world.submit_one(reward_wei=10**20)  # queued ahead of the payment
    await world.rounds()
    (first,) = world.claim(ALICE, want=2)  # the unfunded task is not offered
    assert first.task == paid
    world.complete_one(first)
    await world.run_until_final()
    assert world.view(paid).paid is not None
    assert world.view(unaffordable).on_chain is None
    assert ChainAlertCode.WALLET_EMPTY in world.condition_codes


async def test_tasks_with_different_rewards_are_all_funded(chain: Chain, world: PayWorld) -> None:
    tasks = world.submit(*(new_task(reward_wei=REWARD + n) for n in range(5)))
    await world.run_until_final()
    assert all(world.view(task).on_chain is not None for task in tasks)
