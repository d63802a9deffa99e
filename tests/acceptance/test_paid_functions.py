"""Paid function calls with real processes and a Hardhat chain."""

from __future__ import annotations

import itertools
import os
import signal
import sys
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

import swarm
from harness import paid_functions
from harness.paid_functions import CHEAT_VARIABLE, fail, square, square_after_kill
from harness.patience import TEST_TIMEOUT_S
from harness.payments import REWARD, Paid, paying_on
from harness.preloaded import run
from harness.scene import PROJECT, Root, Scene, Worker, command, until
from harness.services.hardhat import Hardhat
from harness.vouchers import all_have
from rendezvous.chain.escrow import TaskState
from rendezvous.ledger.policy.spot_checks import MAX_WORKERS
from swarm.client import Client
from swarm.errors import TaskError
from swarm.model import Settle

pytestmark = pytest.mark.slow

CALLS = 12


@pytest.fixture
def paid(hardhat: Hardhat, tmp_path: Path) -> Iterator[Paid]:
    with paying_on(hardhat, tmp_path) as setup:
        yield setup


def start_workers(scene: Scene, root: Root, *names: str, processes: int = 1, **variables: str) -> list[Worker]:
    options = ("--p2p", "off", "--tasks", paid_functions.__name__, "--processes", str(processes))
    env = {"PYTHONPATH": str(PROJECT), **variables}
    return [scene.worker(root, *options, "--label", name, name=name, env=env) for name in names]


def wait_for_pid(marker: Path) -> int:
    return int(until(lambda: marker.exists() and marker.read_text(), f"the call that writes {marker.name}"))


def count_rewards(root: Root, paid: Paid, workers: Sequence[Worker], job: str, settle: Settle) -> list[float]:
    """Wait until a job has been paid for, and return the number of rewards that each worker received on the chain."""
    views = list(root.api.tasks_of(job))
    completed = [view["id"] for view in views if view["status"] == "completed"]
    if settle is Settle.CHANNEL:
        until(lambda: all_have(root, completed, "on_chain"), "the vouchers to be covered", guard=[root.process])
        payment = run("swarm-root", "channel", "pay", "--all", "--yes", "--data", str(root.data), *paid.options[:6])
        assert payment.returncode == 0, payment.stdout + payment.stderr
    until(lambda: all_have(root, completed, "paid"), "every call to be paid", guard=[root.process])
    if settle is Settle.TASK:
        escrows = [(view["id"], generation) for view in views for generation in range(1, MAX_WORKERS + 1)]
        until(lambda: all(paid.state(*escrow) is not TaskState.OPEN for escrow in escrows), "every escrow to close")

    def read_balanced() -> list[float] | None:
        cost_wei = int(root.api.call("GET", f"/v1/jobs/{job}/cost").ok()["cost_wei"])
        received = [paid.ether(worker.address or "") for worker in workers]
        return [wei / REWARD for wei in received] if sum(received) == cost_wei else None

    return until(read_balanced, "the job's cost to equal the workers' balances", guard=[root.process])


def test_pool_warns_once_if_gas_exceeds_the_reward(scene: Scene, paid: Paid, caplog) -> None:
    root = scene.root("--p2p", "off", *paid.options)
    with Client(root.url, root.operator_key) as client:
        for reward, settle in [("1eth", "task"), ("5000gwei", "channel"), ("50gwei", "task")]:
            pool = swarm.Pool(client=client, reward=reward, settle=settle)
            pool.submit(square, 1)
            pool.submit(square, 2)
            pool.shutdown(cancel_futures=True)
    (warning,) = [message for message in caplog.messages if "gas" in message]
    assert warning.startswith("gas exceeds the rewards: each call pays workers 0.00000005 eth")
    assert 'with settle="channel", about' in warning


TWO_POOLS = """
import concurrent.futures
for number in (-1, -2):
    with concurrent.futures.ProcessPoolExecutor() as executor:
        print(executor.submit(abs, number).exception())
"""


@pytest.mark.sandbox
def test_budget_covers_all_pools_of_a_program(scene: Scene, paid: Paid) -> None:
    root = scene.root("--p2p", "off", *paid.options)
    assert run("swarm-root", "code", "allow", "operator", "--data", str(root.data)).returncode == 0
    scene.worker(root, "--p2p", "off", "--accept-code", "--processes", "1", name="alice")
    options = ("--reward", f"{REWARD}wei", "--budget", f"{REWARD * 3 // 2}wei")
    program = scene.start("program", [*command("swarm"), "python", *options, "-c", TWO_POOLS])
    assert program.wait(TEST_TIMEOUT_S) == 0, program.tail()
    first, second = program.out.read_text().splitlines()
    assert (first, "exceed its --budget" in second) == ("None", True)


def test_worker_with_a_minimum_wage_leaves_an_unpaid_job(scene: Scene, paid: Paid, tmp_path: Path, caplog) -> None:
    root = scene.root("--p2p", "off", *paid.options)
    start_workers(scene, root, "alice", SWARM_MIN_WAGE="1gwei")
    with Client(root.url, root.operator_key) as client, swarm.Pool(client=client) as unpaid:
        try:
            left = unpaid.submit(square_after_kill, 2, str(tmp_path / "marker"))
            until(lambda: "--min-wage" in caplog.text, "the pool's warning")
            assert client.task(left.id).attempts == 0
            with swarm.Pool(client=client, reward=f"{REWARD}wei") as pool:
                assert pool.submit(square, 3).result(TEST_TIMEOUT_S) == 9
        finally:
            unpaid.shutdown(cancel_futures=True)
    summary = root.api.call("GET", f"/v1/jobs/{pool.job}/calls").ok()
    assert REWARD * 3600 / int(summary["wage_wei"]) == pytest.approx(summary["run_times"]["max_s"], abs=0.002)
    assert "per core-hour" in root.api.read_page(f"/jobs/{pool.job}")


def test_map_is_paid_once_despite_kills(scene: Scene, paid: Paid, tmp_path: Path) -> None:
    root = scene.root("--p2p", "off", *paid.options)
    workers = start_workers(scene, root, "alice", processes=3)  # two of the calls hang
    markers = {3: tmp_path / "child", 5: tmp_path / "worker"}
    with (
        Client(root.url, root.operator_key) as client,
        swarm.Pool(client=client, reward=f"{REWARD}wei") as pool,
    ):
        failure = pool.submit(fail)
        paths = [str(markers[number]) if number in markers else None for number in range(CALLS)]
        results = pool.map(square_after_kill, range(CALLS), paths, buffersize=6, timeout=TEST_TIMEOUT_S)
        os.kill(wait_for_pid(markers[3]), signal.SIGKILL)
        wait_for_pid(markers[5])
        values = [next(results) for _ in range(3)]
        workers[0].kill()
        root.kill()
        root.start()
        workers[0].start()
        workers += start_workers(scene, root, "bob")
        assert [*values, *results] == [number * number for number in range(CALLS)]
        with pytest.raises(TaskError, match="no result"):
            failure.result()

    assert pool.job is not None
    assert Counter(view["status"] for view in root.api.tasks_of(pool.job)) == {"completed": CALLS, "failed": 1}
    assert sum(count_rewards(root, paid, workers, pool.job, Settle.TASK)) == CALLS


def test_chunk_earns_one_reward_unless_all_of_its_calls_fail(scene: Scene, paid: Paid) -> None:
    root = scene.root("--p2p", "off", *paid.options)
    workers = start_workers(scene, root, "alice")
    with Client(root.url, root.operator_key) as client, swarm.Pool(client=client, reward=f"{REWARD}wei") as pool:
        results = pool.map(square, [*range(9), None, None, None, None, None, None], chunksize=5)

    assert list(itertools.islice(results, 9)) == [number * number for number in range(9)]
    with pytest.raises(TypeError):
        next(results)
    assert pool.job is not None
    assert Counter(view["status"] for view in root.api.tasks_of(pool.job)) == {"completed": 2, "failed": 1}
    assert count_rewards(root, paid, workers, pool.job, Settle.TASK) == [2]


@pytest.mark.parametrize(("settle", "chunksize"), [(Settle.TASK, 4), (Settle.CHANNEL, 1)])
def test_wrong_results_are_caught_and_not_paid(scene: Scene, paid: Paid, settle: Settle, chunksize: int) -> None:
    root = scene.root("--p2p", "off", *paid.options)
    workers = start_workers(scene, root, "mallory", **{CHEAT_VARIABLE: "1"})
    workers += start_workers(scene, root, "alice", "bob")
    with (
        Client(root.url, root.operator_key) as client,
        swarm.Pool(client=client, reward=f"{REWARD}wei", settle=settle, acceptance="spot-check") as pool,
    ):
        for honest in workers[1:]:
            with swarm.Pool(client=client, labels=[honest.name]) as probe:  # a listed worker may not take calls yet
                assert probe.submit(square, 2).result(TEST_TIMEOUT_S) == 4
            honest.process.signal(signal.SIGSTOP)
        results = pool.map(square, range(CALLS), timeout=TEST_TIMEOUT_S, chunksize=chunksize)
        until(lambda: "result_compared_first" in workers[0].process.log.read_text(), "a wrong result")
        for honest in workers[1:]:
            honest.process.signal(signal.SIGCONT)
        assert list(results) == [number * number for number in range(CALLS)]

    assert pool.job is not None
    assert count_rewards(root, paid, workers, pool.job, settle) == [0, CALLS / chunksize, CALLS / chunksize]


SENT_PROGRAM = """
import swarm
from powers import EXPONENT

@swarm.task(deterministic=True)
def power(number):
    return number**EXPONENT

if __name__ == "__main__":
    with swarm.Pool(reward="{reward}wei", acceptance="spot-check") as pool:
        print(list(pool.map(power, range({calls}))))
    print(pool.job)
"""


@pytest.mark.sandbox
def test_spot_checked_job_with_sent_code_balances(scene: Scene, paid: Paid, tmp_path: Path) -> None:
    root = scene.root("--p2p", "off", *paid.options)
    assert run("swarm-root", "code", "allow", "operator", "--data", str(root.data)).returncode == 0
    workers = scene.workers(root, "--p2p", "off", "--accept-code", "--processes", "1", names=["alice", "bob"])
    (tmp_path / "powers.py").write_text("EXPONENT = 3")
    (tmp_path / "program.py").write_text(SENT_PROGRAM.format(reward=REWARD, calls=CALLS))
    program = scene.start("program", [sys.executable, str(tmp_path / "program.py")])
    assert program.wait(TEST_TIMEOUT_S) == 0, program.tail()

    results, job = program.out.read_text().splitlines()
    assert results == str([number**3 for number in range(CALLS)])
    rewards = count_rewards(root, paid, workers, job, Settle.TASK)
    assert CALLS < sum(rewards) <= 2 * CALLS  # a checked call is paid to both workers
