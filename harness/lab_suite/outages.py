"""Scenarios in which a worker loses its root during a call. The root and the worker are in two network namespaces."""

from __future__ import annotations

import math
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import attrs

import swarm
from harness.lab_suite import outage_calls
from harness.lab_suite.outage_calls import NAME_VARIABLE, compute, compute_until_told
from harness.network.netns import Namespace, two_machines
from harness.patience import TEST_TIMEOUT_S
from harness.payments import REWARD, Paid, paying_on
from harness.scene import PROJECT, Root, Scene, Worker, until
from harness.services.hardhat import running_hardhat
from harness.vouchers import all_have
from swarm.client import Client
from swarm.model import Settle

CALL_S = 600.0
ROOT_DOWN_S = 300.0
ROUTER_DOWN_S = 60.0
#: The time for a lease to expire or a worker to reconnect.
RECOVERY_S = 180.0


@attrs.frozen
class Network:
    """The root's machine, and a remote one whose connection can be cut."""

    scene: Scene
    local: Namespace
    address: str
    remote: Namespace

    def start_root(self, *options: str) -> Root:
        return self.scene.root(*options, netns=self.local, host=self.address)

    def start_worker(self, root: Root, name: str, machine: Namespace) -> Worker:
        options = ("--tasks", outage_calls.__name__, "--processes", "1")
        env = {"PYTHONPATH": str(PROJECT), NAME_VARIABLE: name}
        return self.scene.worker(root, *options, name=name, netns=machine, env=env)


@contextmanager
def open_network(scene: Scene) -> Iterator[Network]:
    """Create both machines, and move this thread to the root's."""
    with two_machines() as (local, address, remote, _), local.entered():
        yield Network(scene, local, address, remote)


@contextmanager
def open_pool(root: Root, **options: Any) -> Iterator[swarm.Pool]:
    with Client(root.login_url, root.operator_key, patience_s=math.inf) as client:
        pool = swarm.Pool(client=client, **options)
        try:
            yield pool
        finally:
            pool.shutdown(cancel_futures=True, wait=False)


def list_runs(directory: Path) -> list[str]:
    """Return the name of the worker of each run that has started."""
    return sorted(path.name.partition(".")[0] for path in directory.glob("*.started"))


def start_call(scene: Scene, pool: swarm.Pool, function: Callable[..., str], *args: float) -> tuple[Future[str], Path]:
    """Submit a call and wait until it runs. Return it with the directory that records its runs."""
    directory = Path(tempfile.mkdtemp(dir=scene.directory))
    call = pool.submit(function, str(directory), *args)
    until(lambda: list_runs(directory), "the call to start")
    return call, directory


def list_transitions(root: Root, pool: swarm.Pool) -> list[str]:
    """Return the history of a pool's only call."""
    (task,) = root.api.tasks_of(pool.job or "")
    return [event["move"] for event in root.api.history(task["id"])]


def check_root_outage(scene: Scene) -> dict[str, float]:
    """Kill the root for five minutes during a call, while another worker is idle."""
    with open_network(scene) as network:
        root = network.start_root()
        network.start_worker(root, "alice", network.remote)
        with open_pool(root) as pool:
            call, directory = start_call(scene, pool, compute, CALL_S)
            started_at = time.monotonic()
            network.start_worker(root, "bob", network.local)
            root.kill()
            time.sleep(ROOT_DOWN_S)
            root.start()
            assert call.result(CALL_S) == "alice"
            assert list_runs(directory) == ["alice"], list_runs(directory)
            return {"runs": len(list_runs(directory)), "time until the result, s": time.monotonic() - started_at}


def check_router_outage(scene: Scene) -> dict[str, float]:
    """Cut a worker off for a minute twice: at the start of its call, and halfway while another worker is idle."""
    with open_network(scene) as network:
        root = network.start_root()
        network.start_worker(root, "alice", network.remote)
        with open_pool(root) as pool:
            call, directory = start_call(scene, pool, compute, CALL_S)
            started_at = time.monotonic()
            with network.remote.disconnected():
                time.sleep(ROUTER_DOWN_S)
                until(lambda: list_transitions(root, pool)[-1] == "lease_expired", "the lease to expire")
            connected_at = time.monotonic()
            until(lambda: list_transitions(root, pool)[-1] == "renewed", "the lease to resume", within_s=RECOVERY_S)
            resumed_s = time.monotonic() - connected_at

            network.start_worker(root, "bob", network.local)
            time.sleep(started_at + CALL_S / 2 - time.monotonic())
            with network.remote.disconnected():
                time.sleep(ROUTER_DOWN_S)
            assert call.result(CALL_S) == "alice"
            assert list_runs(directory) == ["alice"], list_runs(directory)
            return {
                "runs": len(list_runs(directory)),
                "time until the result, s": time.monotonic() - started_at,
                "time from the first outage's end until the lease was resumed, s": resumed_s,
            }


def finish_run(directory: Path, name: str) -> None:
    (directory / name).touch()
    until((directory / f"{name}.finished").exists, f"{name} to finish")


def count_rewards(root: Root, paid: Paid, pool: swarm.Pool, workers: list[Worker], settle: Settle) -> list[float]:
    """Wait until a pool's only call has been paid, and return the rewards that each worker has on the chain."""
    (task,) = root.api.tasks_of(pool.job or "")
    if settle is Settle.CHANNEL:
        until(lambda: all_have(root, [task["id"]], "on_chain"), "the voucher to be covered")
        command = ("swarm-root", "channel", "pay", "--all", "--yes", "--data", str(root.data), *paid.options[:6])
        assert root.scene.start("pay", command, netns=root.netns).wait(TEST_TIMEOUT_S) == 0
    until(lambda: all_have(root, [task["id"]], "paid"), "the call to be paid")
    return [paid.ether(worker.address or "") / REWARD for worker in workers]


def check_late_results(scene: Scene, settle: Settle) -> dict[str, float]:
    """Finish two paid calls on a worker that is cut off. The first stays pending, and the second moves."""
    with open_network(scene) as network, running_hardhat() as hardhat, paying_on(hardhat, scene.directory) as paid:
        root = network.start_root(*paid.options)
        alice = network.start_worker(root, "alice", network.remote)
        with open_pool(root, reward=f"{REWARD}wei", settle=settle) as pool:
            call, directory = start_call(scene, pool, compute_until_told)
            with network.remote.disconnected():
                until(lambda: "lease_expired" in list_transitions(root, pool), "the expiry", within_s=RECOVERY_S)
                finish_run(directory, "alice")
            assert call.result(RECOVERY_S) == "alice"
            assert list_runs(directory) == ["alice"], list_runs(directory)
            (late_rewards,) = count_rewards(root, paid, pool, [alice], settle)
            assert late_rewards == 1, late_rewards

        with open_pool(root, reward=f"{REWARD}wei", settle=settle) as pool:
            call, directory = start_call(scene, pool, compute_until_told)
            with network.remote.disconnected():
                bob = network.start_worker(root, "bob", network.local)
                until(lambda: list_runs(directory) == ["alice", "bob"], "the call to move", within_s=RECOVERY_S)
                finish_run(directory, "alice")
            until(lambda: alice.process.events("lease_ended", "result_kept"), "Alice's return", within_s=RECOVERY_S)
            finish_run(directory, "bob")
            assert call.result(TEST_TIMEOUT_S) == "bob"
            assert list_transitions(root, pool).count("completed") == 1
            alices, bobs = count_rewards(root, paid, pool, [alice, bob], settle)
            assert (alices, bobs) == (late_rewards, 1), (alices, bobs)
    return {
        "rewards for the late result of a call that had not moved": late_rewards,
        "rewards for the late result of a call that had moved": alices - late_rewards,
        "rewards for the worker that it moved to": bobs,
    }


#: Each raises ``AssertionError`` if it misses a goal, and otherwise returns its figures.
SCENARIOS: dict[str, Callable[[Scene], dict[str, float]]] = {
    "root-outage": check_root_outage,
    "router-outage": check_router_outage,
    "late-results": partial(check_late_results, settle=Settle.TASK),
    "late-vouchers": partial(check_late_results, settle=Settle.CHANNEL),
}
