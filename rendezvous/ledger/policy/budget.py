"""Claim budgets, which limit the number of tasks that a worker may hold at once.

A budget of n doubles after n accepted tasks, and is halved when leases expire. A new worker that claims tasks and never
runs them gets 16, then 8, then 4. A productive worker soon has no effective limit.
"""

from __future__ import annotations

from typing import Final

from swarm.model import Refusal, RefusalCode

NEWCOMER_BUDGET: Final = 16
#: A poll cannot list more leases than this, so a larger budget would have no effect.
MAX_BUDGET: Final = 512
MIN_BUDGET: Final = 1


def grow_budget(budget: int, accepted: int) -> int:
    """Return the new budget, given the number of tasks accepted since it last changed."""
    return min(2 * budget, MAX_BUDGET) if accepted >= budget else budget


def shrink_budget(budget: int) -> int:
    """Return the new budget after leases expired."""
    return max(budget // 2, MIN_BUDGET)


def check_budget(held: int, budget: int | None) -> Refusal | None:
    """Reject a worker that has used up its budget. None means unlimited."""
    if budget is None or held < budget:
        return None
    return Refusal(
        RefusalCode.CLAIM_BUDGET,
        f"this worker holds {held} tasks and its limit is {budget}; the limit grows as its results are accepted",
        details={"held": held, "budget": budget},
    )
