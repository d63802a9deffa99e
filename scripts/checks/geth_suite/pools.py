"""Scenarios in which a program's paid calls meet the limits of its requester, the wallet and the channels."""

from __future__ import annotations

import sys
import time
from typing import Final

from harness import paid_functions
from harness.preloaded import run
from harness.scene import PROJECT, ChildProcess, Worker
from scripts.checks.geth_suite import main_thread
from scripts.checks.geth_suite.faults import FINAL_S
from scripts.checks.geth_suite.node import ETHER, GWEI
from scripts.checks.geth_suite.paid_swarm import CRAWL_TIMEOUT_S, TIMEOUT_S, PaidSwarm, crawl_shop
from swarm.eth.amounts import format_eth

REWARD_WEI: Final = ETHER // 1000
_ENVIRONMENT: Final = {"PYTHONPATH": str(PROJECT)}
_PROGRAM: Final = """
import logging
import swarm
from harness.paid_functions import square

logging.basicConfig()
with swarm.Pool({arguments}) as pool:
    for calls in {batches}:
        assert list(pool.map(square, range(calls))) == [number * number for number in range(calls)]
"""


def _add_worker(swarm: PaidSwarm, *options: str) -> Worker:
    return swarm.add_worker("--tasks", paid_functions.__name__, "--processes", "2", *options, env=_ENVIRONMENT)


def _start_pool(swarm: PaidSwarm, *batches: int, key: str | None = None, **arguments: str) -> ChildProcess:
    """Start a program that maps each batch of calls in turn."""
    source = _PROGRAM.format(arguments=f"**{arguments!r}", batches=batches)
    env = {**_ENVIRONMENT, "SWARM_URL": swarm.root.url, "SWARM_KEY": key or swarm.root.operator_key}
    name = f"pool-{len(swarm.scene.running)}"
    return main_thread.call(lambda: swarm.scene.start(name, [sys.executable, "-c", source], env=env))


def _run_pool(swarm: PaidSwarm, *batches: int, key: str | None = None, **arguments: str) -> ChildProcess:
    pool = _start_pool(swarm, *batches, key=key, **arguments)
    assert pool.wait(TIMEOUT_S) == 0, pool.tail()
    return pool


def _find_latest_job(swarm: PaidSwarm) -> str:
    jobs = swarm.wait_for(lambda: swarm.root.api.call("GET", "/v1/jobs").ok()["items"], "the pool's job")
    return str(jobs[0]["id"])


def _wait_until_stuck(swarm: PaidSwarm, job: str, reason: str) -> int:
    """Wait until a job has stopped and all its results are paid. Check its explanations, and count the results."""
    changed_at, previous = time.monotonic(), (0, 0)

    def is_stuck() -> bool:
        nonlocal changed_at, previous
        counts = (swarm.root.api.job(job)["counts"].get("completed", 0), len(swarm.proxy.sent))
        if counts != previous:
            changed_at, previous = time.monotonic(), counts
        return counts[0] > 0 and time.monotonic() - changed_at > 1.5 * FINAL_S

    swarm.wait_for(is_stuck, "the job to stop", within_s=2 * CRAWL_TIMEOUT_S)
    done, paid = swarm.count(job, "accepted"), swarm.count(job, "paid")
    swarm.figures.append(f"{done} calls ran, {paid} were paid")
    assert done == paid, "the root granted calls that it could not pay"
    waiting = next(task["id"] for task in swarm.root.api.tasks_of(job) if task["status"] == "pending")
    for command in (("show", job), ("why", waiting)):
        result = run("swarm", *command, env={"SWARM_URL": swarm.root.url, "SWARM_KEY": swarm.root.operator_key})
        output = " ".join((result.stdout + result.stderr).split())
        assert reason in output, f"swarm {command[0]} does not give the reason: {output}"
    return done


def check_allowance(swarm: PaidSwarm) -> None:
    """A pool's budget does not lift its requester's allowance."""
    swarm.start(workers=0)
    _add_worker(swarm)
    key = swarm.operate("keys", "add", "requester", "alice", "--allowance", "0.001eth").strip()
    for settle in ("task", "channel"):
        pool = _start_pool(swarm, 3, key=key, reward="1eth", budget="100eth", settle=settle)
        assert pool.wait(TIMEOUT_S) != 0, "the calls were accepted"
        assert "allowance has 0.001eth left" in pool.tail(), pool.tail()
    _run_pool(swarm, 1, key=key, reward="0.001eth", budget="100eth")
    swarm.check_accounts(REWARD_WEI)


def check_short_wallet(swarm: PaidSwarm) -> None:
    """400 calls arrive while the first is being funded. The wallet covers 24, and the rest wait for a refill."""
    swarm.start(workers=0)
    _add_worker(swarm, "--max-unpaid", "1")
    pool = _start_pool(swarm, 1, 400, reward="0.001eth")
    done = _wait_until_stuck(swarm, _find_latest_job(swarm), "wallet has too little ether")
    assert done == 24, "the wallet covers 24 calls"
    assert "wallet has too little ether" in pool.tail(), pool.tail()
    assert any(event["code"] == "wallet_empty" for event in swarm.root.process.events("chain_alert"))
    swarm.geth.refill(ETHER)
    assert pool.wait(TIMEOUT_S) == 0, pool.tail()
    swarm.check_accounts(401 * REWARD_WEI)


def check_daily_limit(swarm: PaidSwarm) -> None:
    """600 calls need more than the day's gas. Those that run are paid on the same day."""
    limit_wei, reward_wei = 2 * ETHER // 100, 100_000 * GWEI
    swarm.proxy.tip_wei = GWEI
    swarm.start("--max-gas-per-day", f"{limit_wei}wei", workers=0)
    _add_worker(swarm)
    pool = _start_pool(swarm, 600, reward=f"{reward_wei}wei")
    done = _wait_until_stuck(swarm, _find_latest_job(swarm), "limit of 0.02eth per day")
    assert "limit of 0.02eth per day" in pool.tail(), pool.tail()
    fee_wei = swarm.check_accounts(done * reward_wei).fee_wei
    assert 0.9 * limit_wei < fee_wei <= limit_wei, "the day's gas is exceeded, or left unused"


def check_closed_channel(swarm: PaidSwarm) -> None:
    """A worker whose channel was paid out and closed runs unpaid calls, and calls of both settlement modes."""
    swarm.start(workers=0)
    worker = _add_worker(swarm, "--rpc", swarm.node_url)
    crawl_shop(swarm.root, 4, "--reward", "0.001eth", "--settle", "channel", "--max-pages", "20")  # locks 20 rewards
    swarm.wait_for(lambda: sum(each["tasks"] for each in worker.process.events("voucher_taken")) == 4, "the vouchers")
    swarm.pay_out()
    swarm.check_accounts(4 * REWARD_WEI)
    swarm.close_channels()
    worker.process.stop()
    worker.start()
    swarm.wait_for(lambda: worker.process.events("channel_exit"), "the worker to notice the exit")
    _run_pool(swarm, 2)
    _run_pool(swarm, 2, reward="0.001eth")
    _run_pool(swarm, 2, reward="0.001eth", settle="channel")
    swarm.pay_out()
    swarm.check_accounts(8 * REWARD_WEI)


def check_collateral(swarm: PaidSwarm) -> None:
    """Four calls on two workers lock at most ten rewards."""
    swarm.start(workers=0)
    for _ in range(2):
        _add_worker(swarm)
    _run_pool(swarm, 4, reward="0.001eth", settle="channel")
    swarm.pay_out()
    swarm.check_accounts(4 * REWARD_WEI)
    locked_wei = sum(event.args["amount"] for event in swarm.list_events("ChannelFunded"))
    swarm.figures.append(f"{format_eth(locked_wei)} locked")
    assert locked_wei <= 10 * REWARD_WEI, "the collateral far exceeds the job"


def check_gas_warning(swarm: PaidSwarm) -> None:
    """A pool warns once if its calls' gas exceeds their rewards."""
    swarm.proxy.tip_wei = GWEI
    swarm.start(workers=0)
    _add_worker(swarm)
    output = _run_pool(swarm, 2, 2, reward="50gwei").tail()
    assert output.count("gas exceeds the rewards") == 1, output
    swarm.check_accounts(4 * 50 * GWEI)


def check_killed_caller(swarm: PaidSwarm) -> None:
    """The calls of a killed program reserve the whole allowance. The next pool is told which job to cancel."""
    swarm.start(workers=0)
    key = swarm.operate("keys", "add", "requester", "alice", "--allowance", "0.05eth").strip()
    killed = _start_pool(swarm, 50, key=key, reward="0.001eth", settle="channel")
    job = _find_latest_job(swarm)
    swarm.wait_for(lambda: swarm.root.api.job(job)["counts"].get("pending") == 50, "the calls")
    killed.kill()
    pool = _start_pool(swarm, 2, key=key, reward="0.001eth")
    assert pool.wait(TIMEOUT_S) != 0, "the calls were accepted"
    assert f"0.05eth is reserved for the unfinished tasks of job {job}" in pool.tail(), pool.tail()
    swarm.scene.swarm("cancel", job)
    _add_worker(swarm)
    _run_pool(swarm, 2, key=key, reward="0.001eth")
    swarm.check_accounts(2 * REWARD_WEI)
