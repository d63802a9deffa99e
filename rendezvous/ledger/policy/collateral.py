"""The amount of collateral to lock in a worker's payment channel.

Each deposit costs gas and takes time to become final, but the root cannot reclaim locked funds for a day. Collateral
therefore follows the worker's pace: it covers 100 minutes of work, and is topped up when 25 minutes remain. That leaves
time for finality, which takes up to 19 minutes on Ethereum. It is limited by the worker's share of its job.
"""

from __future__ import annotations

from typing import Final

from swarm.model import Wei

#: The smallest share of a job that a worker is assumed to run, unless its claim budget is larger.
DEFAULT_PREFUNDED_TASKS: Final = 16
#: The tasks to prefund for a new or slow worker. A small job then needs one deposit per worker.
BASE_PREFUNDED_TASKS: Final = 256
#: A worker's pace is measured by its earnings in this period.
PACE_WINDOW_S: Final = 300.0
#: Collateral may reach this multiple of those earnings.
EARNINGS_MULTIPLE: Final = 20
#: A channel is topped up when less than 1/n of its collateral remains.
REFILL_DIVISOR: Final = 4


def collateral_target_wei(*, owed_wei: Wei, held_wei: Wei, recent_wei: Wei, reward_wei: Wei, live: int) -> Wei | None:
    """Return the total that a channel should be funded with, including past payouts.

    Args:
        owed_wei: the worker's cumulative earnings on the channel.
        held_wei: the sum of locked funds, requested deposits and past payouts.
        recent_wei: its earnings in the last ``PACE_WINDOW_S``.
        reward_wei: the reward of its latest task, used as the estimate for the next ones.
        live: the most further tasks to fund it for.

    Returns:
        The new total, or None if the channel needs no top-up.
    """
    paced_wei = max(BASE_PREFUNDED_TASKS * reward_wei, EARNINGS_MULTIPLE * recent_wei)
    collateral_wei = min(paced_wei, live * reward_wei)
    if held_wei >= owed_wei + collateral_wei // REFILL_DIVISOR:
        return None
    return owed_wei + collateral_wei


def estimate_share(tasks: int, *, workers: int, least: int) -> int:
    """Estimate how many of a job's remaining tasks one of its workers will run, assuming ``least`` or more."""
    return min(tasks, max(least, -(-tasks // max(1, workers))))
