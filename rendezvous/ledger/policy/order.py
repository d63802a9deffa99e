"""Task ordering: by priority and age within a tier, and by weighted shares between tiers.

Priority and age are combined into a *rank*, in which one priority level is worth ``AGEING_S`` of waiting. The rank is
set when a task is submitted or retried, so it can be indexed and needs no updates as tasks age. No task starves: after
nine such periods, a task with the lowest priority overtakes new tasks with the highest.

Tiers share contended grants by stride scheduling. Each grant advances the tier's pass value by the inverse of its
share, and the tier with the lowest value goes next. An idle tier is neither penalised nor given credit.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final

#: The waiting time that is equivalent to one priority level.
AGEING_S: Final = 600.0
TIER_SHARES: Final[Mapping[str, float]] = {"interactive": 70.0, "bulk": 30.0}
#: The limit on tracked tiers that have no configured share. Any requester can invent new tier names.
MAX_UNLISTED_TIERS: Final = 1_000


def rank(priority: int, created_at: float) -> float:
    """Return a task's sort key. Lower ranks run first.

    Args:
        priority: from 0 to 9. Higher priorities run first.
        created_at: the ledger time in seconds.
    """
    return created_at - priority * AGEING_S


class Shares:
    """A stride scheduler for tiers.

    It is not thread-safe. Its state is not persisted, because it only decides which tier goes next.

    Args:
        shares: the relative weight of each tier. Unlisted tiers get the smallest weight.
    """

    def __init__(self, shares: Mapping[str, float]) -> None:
        positive = {tier: share for tier, share in shares.items() if share > 0}
        self._min_share: Final = min(positive.values(), default=1.0)
        self._shares: Final = positive
        self._passes: dict[str, float] = {}
        #: The pass value of the tier served last. No tier can lag further behind than this.
        self._virtual_time = 0.0

    def __len__(self) -> int:
        """Return the number of tracked tiers."""
        return len(self._passes)

    def next(self, tiers: Collection[str]) -> str:
        """Return the tier to serve next, out of those that have ready tasks."""
        return min(tiers, key=self._sort_key)

    def _sort_key(self, tier: str) -> tuple[float, float, str]:
        return (max(self._passes.get(tier, 0.0), self._virtual_time), -self._share(tier), tier)

    def _share(self, tier: str) -> float:
        return self._shares.get(tier, self._min_share)

    def served(self, tier: str) -> None:
        """Record a grant for a tier."""
        current = max(self._passes.get(tier, 0.0), self._virtual_time)
        self._virtual_time = current
        if tier not in self._passes and len(self._passes) >= len(self._shares) + MAX_UNLISTED_TIERS:
            self._passes = {name: value for name, value in self._passes.items() if name in self._shares}
        self._passes[tier] = current + 1.0 / self._share(tier)
