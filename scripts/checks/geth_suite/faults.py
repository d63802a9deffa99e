"""Scenarios in which the chain, a requester or the root's own disk endangers payments."""

from __future__ import annotations

import contextlib
import shutil
import time
from http import HTTPStatus
from typing import Final

from harness.scene import RootApi, WaitTimeout, noop
from scripts.checks.geth_suite.costs import REWARD_WEI
from scripts.checks.geth_suite.node import ETHER, GWEI
from scripts.checks.geth_suite.paid_swarm import PaidSwarm, crawl_shop
from scripts.checks.geth_suite.proxy import Sent
from swarm.eth.amounts import format_eth

UNLIMITED_RATE: Final = ("--host-rate", "0")
BATCH_TASKS: Final = 500
LARGE_REWARD_WEI: Final = ETHER // 1000
#: A requester's default limit. Without it, one round of the wasteful requester would cost several times as much.
REQUESTER_GAS_WEI: Final = 5 * ETHER // 1000
MAX_TIP_MULTIPLE: Final = 3
DELAY_S: Final = 180.0
SPIKE_S: Final = 40.0
#: Long enough for a transaction to be signed and to become final.
FINAL_S: Final = 60.0


def check_slow_inclusion(swarm: PaidSwarm) -> None:
    """A transaction stays pending for three minutes, whatever its tip. The tip at most triples."""
    swarm.proxy.is_holding = True
    swarm.start(*UNLIMITED_RATE, workers=1)
    swarm.submit(BATCH_TASKS, REWARD_WEI)
    swarm.wait_for(lambda: swarm.proxy.sent, "the first transaction")
    time.sleep(DELAY_S)
    swarm.proxy.release()
    sent = list(swarm.proxy.sent.values())
    multiple = max(each.tip_wei for each in sent) / swarm.proxy.tip_wei
    swarm.figures.append(f"{len(sent)} versions sent, with up to {multiple:.2f} times the suggested tip")
    swarm.check_accounts(BATCH_TASKS * REWARD_WEI)
    assert multiple <= MAX_TIP_MULTIPLE, "the tip is unbounded"


def check_wasteful_requester(swarm: PaidSwarm) -> None:
    """A requester with 1,000 wei submits and cancels 1,000 tasks, three times, within their gas limit."""
    swarm.proxy.tip_wei = GWEI
    swarm.start(*UNLIMITED_RATE, workers=0)
    key = swarm.operate("keys", "add", "requester", "alice", "--allowance", "1000wei").strip()
    fees_wei = []
    with contextlib.closing(RootApi(swarm.root.url, key)) as requester:
        for _ in range(3):
            _submit_and_cancel(swarm, requester)
            fees_wei.append(swarm.read_spending().fee_wei)
    swarm.figures.append(f"total fees after each round: {', '.join(map(format_eth, fees_wei))}")
    assert fees_wei[-1] <= REQUESTER_GAS_WEI, "the fees exceed the requester's gas limit"
    swarm.check_accounts(0)


def _submit_and_cancel(swarm: PaidSwarm, requester: RootApi) -> None:
    tasks = 1_000
    job = requester.submit([noop(more={"reward_wei": "1"}) for _ in range(tasks)])["job"]
    with contextlib.suppress(WaitTimeout):  # the root may refuse to fund them
        swarm.wait_for(lambda: swarm.count(job, "on_chain") == tasks, "the funding", within_s=FINAL_S)
    requester.call("POST", f"/v1/jobs/{job}/cancel").ok()
    swarm.wait_for(lambda: requester.call("GET", "/v1/account").ok()["spent_wei"] == "0", "the refunds")


def check_fee_spike(swarm: PaidSwarm) -> None:
    """The base fee is briefly so high that geth refuses a full batch, which could cost over 1 eth."""
    swarm.proxy.base_fee_wei = 56 * GWEI
    swarm.start(*UNLIMITED_RATE, workers=1)
    reward_wei = 2 * LARGE_REWARD_WEI  # more than its gas, so that the root's own limits do not apply
    swarm.submit(BATCH_TASKS, reward_wei)
    time.sleep(SPIKE_S)
    most_wei = max((sent.gas * sent.max_fee_wei for sent in list(swarm.proxy.sent.values())), default=0)
    swarm.figures.append(f"during the spike, the root offered up to {format_eth(most_wei)} for a transaction")
    swarm.proxy.base_fee_wei = None
    swarm.check_accounts(BATCH_TASKS * reward_wei)


def check_rising_base_fee(swarm: PaidSwarm) -> None:
    """On a chain without a pool, the base fee triples between signing and sending, and stays there."""

    def check(sent: Sent) -> str | None:
        swarm.proxy.base_fee_wei = base_fee_wei = 60 * GWEI // 1000
        if sent.max_fee_wei >= base_fee_wei:
            return None
        return f"max fee per gas less than block base fee: maxFeePerGas: {sent.max_fee_wei} baseFee: {base_fee_wei}"

    swarm.proxy.base_fee_wei = 20 * GWEI // 1000
    swarm.proxy.check = check
    _pay_small_job(swarm)


def check_rising_estimate(swarm: PaidSwarm) -> None:
    """The gas that a transaction needs rises between signing and sending, as on Arbitrum when L1 gets dearer."""

    def check(sent: Sent) -> str | None:
        swarm.proxy.l1_gas = 2_000_000
        return "intrinsic gas too low" if sent.gas < swarm.proxy.l1_gas else None

    swarm.proxy.check = check
    _pay_small_job(swarm)


def _pay_small_job(swarm: PaidSwarm) -> None:
    swarm.start(*UNLIMITED_RATE, workers=1)
    swarm.submit(20, REWARD_WEI)
    swarm.check_accounts(20 * REWARD_WEI)
    swarm.figures.append(f"{len(swarm.proxy.sent)} versions sent")


def check_oversized_batch(swarm: PaidSwarm) -> None:
    """The funding of 500 tasks does not fit in a block."""
    swarm.start(*UNLIMITED_RATE, workers=1)
    swarm.submit(BATCH_TASKS, REWARD_WEI)
    swarm.check_accounts(BATCH_TASKS * REWARD_WEI)


def check_short_wallet(swarm: PaidSwarm) -> None:
    """The wallet covers 60 of 100 tasks. Most of those are paid, and the rest wait for a refill."""
    swarm.start("--host-rate", "2", workers=1)
    job = swarm.submit(100, LARGE_REWARD_WEI)
    swarm.wait_for(lambda: swarm.count(job, "paid") >= 55, "the affordable tasks to be paid")
    accepted = swarm.count(job, "accepted")
    swarm.figures.append(f"before the refill: {accepted} tasks done, {swarm.count(job, 'paid')} paid")
    swarm.geth.refill(ETHER)
    swarm.check_accounts(100 * LARGE_REWARD_WEI)
    assert accepted < 100, "the root kept offering tasks that it could not fund"


def check_short_wallet_with_channels(swarm: PaidSwarm) -> None:
    """The wallet covers a crawl of 30 pages, but not the collateral that its page limit suggests."""
    swarm.start(*UNLIMITED_RATE)
    crawl_shop(swarm.root, 30, "--reward", f"{LARGE_REWARD_WEI}wei", "--settle", "channel", "--max-pages", "1000")
    swarm.pay_out()
    swarm.check_accounts(30 * LARGE_REWARD_WEI)


def check_rollback(swarm: PaidSwarm, *, settle: str) -> None:
    """A copy of the root's directory is put back after a job was done. A new worker arrives before the old one."""
    tasks = 30
    swarm.start(*UNLIMITED_RATE, workers=0)
    root, copy = swarm.root, swarm.scene.directory / "copy"
    first = swarm.add_worker()
    first.process.stop()
    job = swarm.submit(tasks, LARGE_REWARD_WEI, settle=settle, budget_wei=str(tasks * LARGE_REWARD_WEI))
    if settle == "task":
        swarm.wait_for(lambda: swarm.count(job, "on_chain") == tasks, "the funding")
    root.process.stop()
    shutil.copytree(root.data, copy)
    root.start()
    first.start()
    flag = "paid" if settle == "task" else "on_chain"
    swarm.wait_for(lambda: swarm.count(job, flag) == tasks, "the first worker's rewards")
    swarm.wait_for(lambda: settle == "task" or _count_vouchered(swarm) == tasks, "its vouchers")
    first.process.stop()
    root.process.stop()

    shutil.rmtree(root.data)
    copy.rename(root.data)
    root.start()
    swarm.add_worker()
    time.sleep(FINAL_S)
    swarm.figures.append(f"the new worker did {swarm.count(job, 'accepted')} tasks again")
    first.start()
    swarm.wait_for(lambda: root.api.call("GET", "/v1/jobs").status == HTTPStatus.SERVICE_UNAVAILABLE, "the suspension")
    swarm.operate("recovery", "confirm", "--yes")
    swarm.wait_for(lambda: root.api.call("GET", "/v1/jobs").status == HTTPStatus.OK, "the confirmation")
    swarm.wait_for(lambda: swarm.count(job, "on_chain") == swarm.count(job, "accepted") == tasks, "the recovery")
    if settle == "channel":
        swarm.pay_out()
    swarm.check_accounts(tasks * LARGE_REWARD_WEI)


def _count_vouchered(swarm: PaidSwarm) -> int:
    return sum(event["tasks"] for worker in swarm.workers for event in worker.process.events("voucher_taken"))


def check_lagging_logs(swarm: PaidSwarm) -> None:
    """The node omits the logs of its last 20 blocks. An idle root still learns of its own payout."""
    swarm.proxy.log_lag_blocks = 20
    swarm.start(*UNLIMITED_RATE, workers=1)
    job = swarm.submit(10, REWARD_WEI, settle="channel")
    swarm.wait_for(lambda: swarm.count(job, "on_chain") == 10, "the vouchers")
    swarm.pay_out()
    started_at = time.monotonic()
    swarm.check_accounts(10 * REWARD_WEI)
    swarm.figures.append(f"the root reported the payout after {time.monotonic() - started_at:.0f} s")
