"""Queries for tasks that are paid with vouchers."""

from __future__ import annotations

import json

from harness.preloaded import run
from harness.scene import Root, Worker, until


def all_have(root: Root, tasks: list[str], flag: str) -> bool:
    return all(root.api.task(task).get(flag) for task in tasks)


def money(worker: Worker, name: str, *options: str, code: int = 0) -> str:
    """Run ``swarm-worker wallet`` or ``redeem`` on a worker's data directory."""
    result = run("swarm-worker", name, "--data", str(worker.data), *options)
    assert result.returncode == code, result.stdout + result.stderr
    return result.stdout


def earned_wei(worker: Worker) -> int:
    output = json.loads(money(worker, "wallet", "--json"))
    return sum(int(channel["earned_wei"]) for channel in output["channels"])


def wait_for_vouchers(root: Root, worker: Worker, total_wei: int) -> None:
    """Wait until a worker's wallet shows an amount. The log is polled first, because each command costs a process."""

    def has_logged() -> bool:
        return any(int(event["cumulative_wei"]) >= total_wei for event in worker.process.events("voucher_taken"))

    guard = [root.process, worker.process]
    until(has_logged, f"a voucher for {total_wei} wei", guard=guard)
    until(lambda: earned_wei(worker) == total_wei, f"{total_wei} wei in the wallet", guard=guard)
