"""The amount of collateral to lock in a worker's payment channel.

Each deposit costs gas and takes time to become final, but the root cannot reclaim locked funds for a day. The target
therefore covers the worker's share of the tasks that its job has left, up to a few hundred. A channel is topped up when
less than half a claim budget's worth remains. A small job then needs one deposit per worker.
"""

from __future__ import annotations

from typing import Final

from rendezvous.ledger.policy.budget import MAX_BUDGET
from swarm.model import Wei

#: The number of tasks to prefund if claim budgets are disabled.
DEFAULT_PREFUNDED_TASKS: Final = 16
#: The most tasks to prefund for a new worker. With half a claim budget to spare, that lasts for 192 tasks.
NEWCOMER_PREFUNDED_TASKS: Final = 256
#: Beyond that, collateral may reach this multiple of a worker's earnings, up to the value of the largest claim budget.
EARNINGS_MULTIPLE: Final = 20
#: A channel is topped up when less than 1/n of the prefunded tasks remain.
REFILL_DIVISOR: Final = 2


def collateral_target_wei(*, owed_wei: Wei, held_wei: Wei, budget: int, reward_wei: Wei, live: int) -> Wei | None:
    """Return the total that a channel should be funded with, including past payouts.

    Args:
        owed_wei: the worker's cumulative earnings on the channel.
        held_wei: the sum of locked funds, requested deposits and past payouts.
        budget: the worker's claim budget.
        reward_wei: the reward of its latest task, used as the estimate for the next ones.
        live: the most further tasks to fund it for.

    Returns:
        The new total, or None if the channel needs no top-up.
    """
    if held_wei >= owed_wei + min(budget, live) * reward_wei // REFILL_DIVISOR:
        return None
    earned_wei = min(EARNINGS_MULTIPLE * owed_wei, MAX_BUDGET * reward_wei)
    return owed_wei + min(max(max(budget, NEWCOMER_PREFUNDED_TASKS) * reward_wei, earned_wei), live * reward_wei)


def estimate_share(tasks: int, *, workers: int, least: int) -> int:
    """Estimate how many of a job's remaining tasks one of its workers will run, assuming ``least`` or more."""
    return min(tasks, max(least, -(-tasks // max(1, workers))))
