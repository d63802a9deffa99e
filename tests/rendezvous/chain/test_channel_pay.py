"""Tests for ``swarm-root channel pay``, which pays many workers in one transaction without vouchers."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from eth_account import Account

from harness.chain.pay_world import ALICE, BOB, REWARD, PayWorld, assert_reconciled
from harness.services.hardhat import Chain, Hardhat
from rendezvous.cli import run
from rendezvous.ledger.money.ops import IntentKind, IntentState
from rendezvous.ledger.money.reader import MoneyReader
from swarm.eth.amounts import show_wei
from swarm.eth.calldata import redeem_data
from tests.rendezvous.chain.test_channels import covered, key_of, reverts_with, send, submit, voucher_of, work


@pytest.fixture
def command(world: PayWorld, chain: Chain, hardhat: Hardhat, tmp_path: Path) -> list[str]:
    """Return the command line for this world's ledger."""
    wallet = tmp_path / "wallet.json"
    wallet.write_text(json.dumps(Account.encrypt(chain.key, "correct horse", iterations=2)))
    wallet.chmod(0o600)
    options = ["--chain-key", str(wallet), "--ledger", f"sqlite:///{world.path}"]
    return ["channel", "pay", *options, "--contract", chain.contract, "--rpc", hardhat.url]


async def test_all_workers_are_paid_in_one_transaction(
    world: PayWorld, command: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    submit(world, 20)
    await world.claim_key()
    completed = work(world, 3) + work(world, 2, who=BOB)
    await covered(world)
    before = [await world.ether(who.address) for who in (ALICE, BOB)]
    assert run([*command, "--all"]) == 2
    stderr = capsys.readouterr().err
    assert "0.005eth for 2 workers; " in stderr
    assert "pass --yes; nothing was queued" in stderr

    for _ in range(2):  # requested twice, paid once
        assert run([*command, "--all", "--yes"]) == 0
        assert "the root will pay 0.005eth to 2 workers" in capsys.readouterr().out
    await covered(world)
    assert [await world.ether(who.address) for who in (ALICE, BOB)] == [before[0] + 3 * REWARD, before[1] + 2 * REWARD]
    payouts = [intent for intent in world.intents() if intent.kind is IntentKind.PAYOUT]
    assert [each.state for each in payouts] == [IntentState.DONE] * 2
    assert len({each.nonce for each in payouts}) == 1
    assert all(world.view(task).paid for task in completed)
    await assert_reconciled(world)

    with reverts_with("NothingDue"):  # the payout covered this voucher
        await send(world.rpc, key_of("alice"), world.contract, redeem_data(*voucher_of(world)))
    assert run([*command, "--all"]) == 0
    assert "nothing to pay" in capsys.readouterr().out


async def test_wallet_shows_locked_collateral(
    world: PayWorld, command: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    submit(world, 20)
    await world.claim_key()
    work(world, 3)
    await covered(world)
    (channel,) = MoneyReader(world.reader).all_channels(world.signer.address)
    assert channel.locked_wei >= 3 * REWARD

    assert run(["wallet", "show", *command[2:]]) == 0

    assert capsys.readouterr().out.splitlines()[-2:] == [
        "available  0wei in the contract",
        f"reserved   {show_wei(channel.locked_wei)} in the contract, for tasks and channels",
    ]


async def test_small_balances_can_be_skipped(
    world: PayWorld, command: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    submit(world, 20)
    await world.claim_key()
    work(world, 3)
    work(world, 2, who=BOB)
    await covered(world)
    assert run([*command, "--all", "--least", "0.003eth", "--yes"]) == 0
    assert "will pay 0.003eth to 1 worker" in capsys.readouterr().out
    assert run([*command, BOB.address, "--yes"]) == 0
    await covered(world)
    assert (await world.channel(ALICE.address)).settled_wei == 3 * REWARD
    assert (await world.channel(BOB.address)).settled_wei == 2 * REWARD


async def test_worker_that_redeems_before_payout_is_paid_once(world: PayWorld, command: list[str]) -> None:
    submit(world, 20)
    await world.claim_key()
    work(world, 3)
    work(world, 1, who=BOB)
    await covered(world)
    assert run([*command, "--all", "--yes"]) == 0
    before = await world.ether(ALICE.address)
    await send(world.rpc, key_of("mallory"), world.contract, redeem_data(*voucher_of(world)))
    await covered(world)
    assert await world.ether(ALICE.address) - before == 3 * REWARD
    assert (await world.channel(BOB.address)).settled_wei == REWARD
    await assert_reconciled(world)
