"""``swarm-root channel pay`` on a real node: one transaction for many workers, which need no gas and no voucher."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from eth_account import Account

from rendezvous.cli import run
from rendezvous.money.ops import IntentKind, IntentState
from swarm.eth.calldata import redeem_data
from tests.rendezvous.chain.hardhat import Chain, Hardhat
from tests.rendezvous.chain.pay_world import ALICE, BOB, REWARD, PayWorld, assert_reconciled
from tests.rendezvous.chain.test_channels import covered, key_of, refused, send, submit, voucher_of, work


@pytest.fixture
def command(world: PayWorld, chain: Chain, hardhat: Hardhat, tmp_path: Path) -> list[str]:
    """Pays from this world's ledger."""
    wallet = tmp_path / "wallet.json"
    wallet.write_text(json.dumps(Account.encrypt(chain.key, "correct horse", iterations=2)))
    wallet.chmod(0o600)
    where = ["--chain-key", str(wallet), "--ledger", f"sqlite:///{world.path}"]
    return ["channel", "pay", *where, "--contract", chain.contract, "--rpc", hardhat.url]


async def test_an_operator_pays_all_workers_in_one_transaction(
    world: PayWorld, command: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    submit(world, 20)
    await world.claim_key()
    done = work(world, 3) + work(world, 2, who=BOB)
    await covered(world)
    before = [await world.ether(who.address) for who in (ALICE, BOB)]
    assert run([*command, "--all"]) == 2
    told = capsys.readouterr().err
    assert "0.005eth for 2 workers; " in told
    assert "give --yes; nothing was asked for" in told

    for _ in range(2):  # asked for twice, paid once
        assert run([*command, "--all", "--yes"]) == 0
        assert "the running root pays 0.005eth to 2 workers" in capsys.readouterr().out
    await covered(world)
    assert [await world.ether(who.address) for who in (ALICE, BOB)] == [before[0] + 3 * REWARD, before[1] + 2 * REWARD]
    payouts = [intent for intent in world.intents() if intent.kind is IntentKind.PAYOUT]
    assert [each.state for each in payouts] == [IntentState.DONE] * 2
    assert len({each.nonce for each in payouts}) == 1
    assert all(world.view(task).paid for task in done)
    await assert_reconciled(world)

    with refused("NothingDue"):  # the voucher that a worker has was paid by it
        await send(world.rpc, key_of("alice"), world.contract, redeem_data(*voucher_of(world)))
    assert run([*command, "--all"]) == 0
    assert "nothing is to be paid" in capsys.readouterr().out


async def test_who_is_owed_little_can_be_left_out(
    world: PayWorld, command: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    submit(world, 20)
    await world.claim_key()
    work(world, 3)
    work(world, 2, who=BOB)
    await covered(world)
    assert run([*command, "--all", "--least", "0.003eth", "--yes"]) == 0
    assert "pays 0.003eth to 1 workers" in capsys.readouterr().out
    assert run([*command, BOB.address, "--yes"]) == 0
    await covered(world)
    assert (await world.channel(ALICE.address)).settled_wei == 3 * REWARD
    assert (await world.channel(BOB.address)).settled_wei == 2 * REWARD


async def test_a_worker_that_redeems_before_its_payout_is_paid_once(world: PayWorld, command: list[str]) -> None:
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
