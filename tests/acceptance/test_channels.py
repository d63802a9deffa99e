"""End-to-end tests for voucher payments, including root crashes and redemption without the root."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from harness.payments import REWARD, Paid, paying_on
from harness.preloaded import run
from harness.scene import Root, Scene, noop, until
from harness.services.hardhat import ETHER, Hardhat
from harness.vouchers import all_have, earned_wei, money, wait_for_vouchers
from rendezvous.chain.escrow import decode_channel
from swarm.eth.calldata import channel_call
from tests.acceptance.test_paid import check_earnings

pytestmark = pytest.mark.slow

TASKS = 12


@pytest.fixture
def paid(hardhat: Hardhat, tmp_path: Path) -> Iterator[Paid]:
    with paying_on(hardhat, tmp_path) as setup:
        yield setup


def submit(root: Root, count: int) -> list[str]:
    tasks = [noop(more={"reward_wei": str(REWARD)}) for _ in range(count)]
    submitted = root.api.call("POST", "/v1/tasks", {"tasks": tasks, "settle": "channel"}).ok()
    return [task["id"] for task in submitted["tasks"]]


def settled_wei(paid: Paid, payee: str) -> int:
    data = "0x" + channel_call(paid.chain.signer.address, payee).hex()
    response: Any = paid.ask("eth_call", {"to": paid.chain.contract, "data": data}, "latest")
    return decode_channel(response).settled_wei


def test_worker_redeems_vouchers_without_the_root(scene: Scene, paid: Paid) -> None:
    root = scene.root(*paid.options)
    alice = scene.worker(root, "--p2p", "off", name="alice")
    address = alice.address
    assert address is not None
    tasks = submit(root, TASKS)
    until(lambda: all_have(root, tasks, "accepted"), "every task to be accepted", guard=[root.process])
    root.kill()  # most likely before the channel is funded
    root.start()
    wait_for_vouchers(root, alice, TASKS * REWARD)
    assert all_have(root, tasks, "on_chain")
    assert not any(root.api.task(task).get("paid") for task in tasks)
    check_earnings(root, alice, paid_wei=0, pending_wei=TASKS * REWARD)
    assert [step["is_final"] for step in root.api.task(tasks[0])["payments"]] == [True, False]

    root.kill()
    alice.process.stop()
    paid.ask("hardhat_setBalance", address, hex(ETHER))  # for gas
    output = money(alice, "redeem", "--yes")
    assert f"redeemed 0.012eth for {address}" in output
    assert settled_wei(paid, address) == TASKS * REWARD
    assert paid.ether(address) > ETHER
    assert "already paid in full" in money(alice, "redeem", "--yes")

    root.start()  # the ledger catches up with the redemption
    until(lambda: all_have(root, tasks, "paid"), "the ledger to follow", guard=[root.process])
    check_earnings(root, alice, paid_wei=settled_wei(paid, address), pending_wei=0)
    task = root.api.task(tasks[0])
    assert root.api.call("GET", f"/v1/jobs/{task['job']}/cost").ok()["cost_wei"] == str(settled_wei(paid, address))
    assert "transaction" not in task["payments"][1]  # the worker sent it


def test_running_worker_accepts_vouchers_once_payments_are_enabled(scene: Scene, paid: Paid) -> None:
    root = scene.root("--host-rate", "0", "--p2p", "off")
    alice = scene.worker(root, "--p2p", "off", name="alice")
    root.kill()
    root.start(*paid.options)
    tasks = submit(root, TASKS)
    until(lambda: all_have(root, tasks, "accepted"), "every task to be accepted", guard=[root.process])
    wait_for_vouchers(root, alice, TASKS * REWARD)


def test_each_task_is_paid_once_despite_root_crashes(scene: Scene, paid: Paid) -> None:
    root = scene.root(*paid.options)
    alice = scene.worker(root, "--p2p", "off", name="alice")
    assert alice.address is not None
    tasks: list[str] = []
    for wave in range(4):
        submitted = submit(root, 3)
        tasks += submitted
        until(partial(all_have, root, submitted, "accepted"), f"wave {wave}", guard=[root.process])
        root.kill()
        root.start()
    wait_for_vouchers(root, alice, len(tasks) * REWARD)
    paid.ask("hardhat_setBalance", alice.address, hex(ETHER))
    money(alice, "redeem", "--rpc", paid.url, "--yes")  # while the worker is running
    until(lambda: all_have(root, tasks, "paid"), "the ledger to follow", guard=[root.process])
    assert settled_wei(paid, alice.address) == len(tasks) * REWARD
    assert earned_wei(alice) == len(tasks) * REWARD


def test_operator_can_pay_out_workers_without_ether(scene: Scene, paid: Paid) -> None:
    root = scene.root(*paid.options)
    workers = [scene.worker(root, "--p2p", "off", "--slots", "1", name=name) for name in ("alice", "bob")]
    tasks = submit(root, TASKS)
    until(lambda: all_have(root, tasks, "on_chain"), "the vouchers to be covered", guard=[root.process])
    options = ("--data", str(root.data), *paid.options[:6])
    result = run("swarm-root", "channel", "pay", "--all", "--yes", *options)
    assert result.returncode == 0, result.stdout + result.stderr
    assert "the root will pay 0.012eth" in result.stdout
    until(lambda: all_have(root, tasks, "paid"), "the workers to be paid", guard=[root.process])
    assert sum(paid.ether(worker.address) for worker in workers if worker.address) == TASKS * REWARD
    for worker in workers:
        check_earnings(root, worker, paid_wei=paid.ether(worker.address), pending_wei=0)
    funding, payout = root.api.task(tasks[0])["payments"]
    assert funding["transaction"] != payout["transaction"]
    assert all(paid.mentions(step["transaction"], bytes.fromhex(payout["payee"][2:])) for step in (funding, payout))
