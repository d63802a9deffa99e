"""The amount of collateral to lock in a worker's payment channel.

The root cannot reclaim locked funds for a day, so it locks little for a new worker and more for a productive one. The
target covers the worker's claim budget or a multiple of its earnings, whichever is larger, but never more than the
job's remaining tasks. A channel is topped up when less than half a budget's worth remains. Funding therefore takes a
few transactions during a worker's first few hundred tasks, and very few after that.
"""

from __future__ import annotations

from typing import Final

from rendezvous.policy.budget import MAX_BUDGET
from swarm.model import Wei

#: The number of tasks to prefund if claim budgets are disabled.
DEFAULT_PREFUNDED_TASKS: Final = 16
#: Collateral may reach this multiple of a worker's earnings, up to the value of the largest claim budget. This is the
#: smallest factor that covers a worker's first 200 tasks with two deposits. Each further deposit costs 10,000 gas.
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
        live: the number of unfinished tasks in that job.

    Returns:
        The new total, or None if the channel needs no top-up.
    """
    if held_wei >= owed_wei + min(budget, live) * reward_wei // REFILL_DIVISOR:
        return None
    earned_wei = min(EARNINGS_MULTIPLE * owed_wei, MAX_BUDGET * reward_wei)
    return owed_wei + min(max(budget * reward_wei, earned_wei), live * reward_wei)
