"""A job's cost, for ``swarm show`` and the end of a job."""

from __future__ import annotations

from typing import TYPE_CHECKING

from swarm.cli.base import print_notice
from swarm.eth.descriptions import describe_budget, describe_cost

if TYPE_CHECKING:
    from swarm.client.client import Client
    from swarm.wire.payments import JobCost


def find_cost(client: Client, job: str) -> JobCost | None:
    """Return a job's cost, or None if it involves no money."""
    cost = client.cost(job)
    return cost if cost.rewards or cost.reserved_wei is not None else None


def print_cost(client: Client, job: str) -> None:
    """Print a paid job's cost and remaining budget to stderr."""
    if (cost := find_cost(client, job)) is None:
        return
    budget = f" Budget: {text}." if (text := describe_budget(cost)) else ""
    print_notice(f"Cost: {describe_cost(cost)}.{budget}")
