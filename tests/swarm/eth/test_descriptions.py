"""Tests for the description of a job's cost."""

import pytest

from swarm.eth.descriptions import describe_cost
from swarm.wire.payments import JobCost


@pytest.mark.parametrize(("paid", "suffix"), [(None, ""), (0, " (3 pending)"), (2, " (1 pending)"), (3, "")])
def test_cost_counts_pending_rewards(paid: int | None, suffix: str) -> None:
    cost = JobCost(cost_wei=str(3 * 10**15), rewards=3, paid=paid)
    assert describe_cost(cost) == f"0.003 eth for 3 rewards{suffix}"
