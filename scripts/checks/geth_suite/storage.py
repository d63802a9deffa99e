"""Scenarios on a chain with Amsterdam's rules, where a new storage slot or account needs several times the gas."""

from __future__ import annotations

import json
import secrets
import time
from pathlib import Path
from typing import Final

import msgspec
from eth_account import Account

from harness.preloaded import run
from rendezvous.chain import escrow
from rendezvous.chain.contract import add_gas_margin
from rendezvous.chain.prices import SAMPLE_DEADLINE
from scripts.checks.geth_suite.faults import BATCH_TASKS, LARGE_REWARD_WEI, UNLIMITED_RATE
from scripts.checks.geth_suite.node import CHAIN_ID, ETHER
from scripts.checks.geth_suite.paid_swarm import PaidSwarm
from swarm.cli.worker.voucher_files import ExportedVoucher
from swarm.eth.vouchers import EMPTY_TASKS_ROOT, Escrow, Voucher, sign_voucher
from swarm.protocol.identity import open_identity

#: Paying this many new accounts at once needs more gas than the scenario's blocks have.
VOUCHERS: Final = 160


def check_large_job(swarm: PaidSwarm, *, settle: str) -> None:
    """Two new workers are paid for 500 tasks that are submitted at once. No transaction reverts."""
    swarm.start(*UNLIMITED_RATE)
    started_at = time.monotonic()
    job = swarm.submit(BATCH_TASKS, LARGE_REWARD_WEI, settle=settle)
    swarm.wait_for(lambda: _check_no_revert(swarm) and swarm.count(job, "on_chain") == BATCH_TASKS, "the funding")
    swarm.figures.append(f"funded after {time.monotonic() - started_at:.0f} s")
    if settle == "channel":
        swarm.pay_out()
    gas = swarm.check_accounts(BATCH_TASKS * LARGE_REWARD_WEI).gas
    swarm.figures.append(f"paid after {time.monotonic() - started_at:.0f} s; {gas / BATCH_TASKS:,.0f} gas per task")
    _check_no_revert(swarm)


def _check_no_revert(swarm: PaidSwarm) -> bool:
    for receipt in swarm.geth.list_receipts():
        assert receipt["status"] == "0x1", f"a transaction reverted after {int(receipt['gasUsed'], 16):,} gas"
    return True


def check_commands(swarm: PaidSwarm) -> None:
    """The commands deploy, redeem for 160 new accounts and one that rejects ether, and withdraw to a new account."""
    geth, directory = swarm.geth, swarm.scene.directory
    geth.wait_until_mining()
    root_data = ("--data", str(directory / "root-data"))
    _run("swarm-root", "init", *root_data)
    deployed = json.loads(_run("swarm-root", "contract", "deploy", *root_data, *swarm.connect(), "--yes", "--json"))
    swarm.contract = deployed["contract"]
    swarm.figures.append(f"deployed with {deployed['gas_used']:,} gas")

    with open_identity(directory / "worker") as identity:
        geth.transact({"to": identity.address, "value": hex(ETHER)})
    options = ("--data", str(directory / "worker"), "--rpc", swarm.node_url, "--yes")
    payees = [Account.create().address for _ in range(VOUCHERS)]
    _run("swarm-worker", "redeem", str(_export_vouchers(swarm, [*payees, swarm.contract])), *options)
    assert {geth.read_balance(payee) for payee in payees} == {LARGE_REWARD_WEI}, "a new account was not paid"
    assert len(swarm.list_events("PushFailed")) == 1, "the payee that rejects ether was not credited"
    transactions = {event.transaction for event in swarm.list_events("ChannelSettled")}
    gas = sum(int(geth.call("eth_getTransactionReceipt", each)["gasUsed"], 16) for each in transactions)
    swarm.figures.append(
        f"redeemed in {len(transactions)} transactions, with {gas / (VOUCHERS + 1):,.0f} gas per voucher"
    )

    recipient = Account.create().address
    _run("swarm-worker", "withdraw", recipient, *options)
    assert geth.read_balance(recipient) > 0.99 * ETHER, "the withdrawal did not arrive"


def _run(*argv: str) -> str:
    result = run(*argv)
    assert result.returncode == 0, result.stderr[-500:]
    return result.stdout


def _export_vouchers(swarm: PaidSwarm, payees: list[str]) -> Path:
    """Fund a channel from the bank for each payee, and return a file with vouchers for all of their collateral."""
    bank, deployment = swarm.geth.bank, Escrow(chain_id=CHAIN_ID, address=swarm.contract)
    fundings = [(payee, LARGE_REWARD_WEI) for payee in payees]
    swarm.geth.transact(_build_call(swarm, "fund", fundings, value_wei=len(payees) * LARGE_REWARD_WEI))
    exported = []
    for payee, amount_wei in fundings:
        voucher = Voucher(requester=bank.address, worker=payee, cumulative_wei=amount_wei, tasks_root=EMPTY_TASKS_ROOT)
        signature = sign_voucher(deployment, voucher, bank.key)
        exported.append(
            ExportedVoucher(
                chain_id=CHAIN_ID,
                contract=swarm.contract,
                requester=bank.address,
                worker=payee,
                cumulative_wei=str(amount_wei),
                tasks_root="0x" + EMPTY_TASKS_ROOT.hex(),
                r="0x" + signature[:32].hex(),
                vs="0x" + signature[32:].hex(),
            )
        )
    file = swarm.scene.directory / "vouchers.json"
    file.write_bytes(msgspec.json.encode(exported))
    return file


def _build_call(swarm: PaidSwarm, name: str, *arguments: object, value_wei: int = 0) -> dict[str, str]:
    return {"to": swarm.contract, "data": "0x" + escrow.call(name, *arguments).hex(), "value": hex(value_wei)}


def check_margin(swarm: PaidSwarm) -> None:
    """A refund's gas limit suffices even if an earlier transaction empties the balance, which needs a new slot."""
    geth, task = swarm.geth, secrets.token_bytes(32)
    swarm.contract = geth.deploy()
    geth.transact(_build_call(swarm, "createBatch", [task], 1, SAMPLE_DEADLINE, value_wei=1))
    refund = _build_call(swarm, "completeBatch", [(task, escrow.NO_ADDRESS, bytes(32), False)])
    refund["from"] = geth.bank.address
    needed = int(geth.call("eth_estimateGas", refund), 16)
    geth.transact(_build_call(swarm, "deposit", value_wei=1))
    estimate = int(geth.call("eth_estimateGas", refund), 16)
    swarm.figures.append(f"a refund needs {estimate:,} gas, or {needed:,} if the balance is empty")
    assert add_gas_margin(estimate) >= needed, "the margin is too small"
