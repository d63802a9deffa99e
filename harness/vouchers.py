"""Queries for tasks that are paid with vouchers."""

from __future__ import annotations

import json

from harness.preloaded import run
from harness.scene import Root, Worker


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
