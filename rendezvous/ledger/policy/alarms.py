"""Alert thresholds for counts in a sliding window.

The rules use hysteresis: an active alert ends only after a clear improvement, so a value near the threshold does not
make it flap.
"""

from __future__ import annotations

from typing import Final

import attrs

#: The length of the sliding window.
WINDOW_S: Final = 600.0
#: A success rate based on fewer outcomes is not meaningful.
MIN_OUTCOMES: Final = 20
#: This many executor errors in one kind raise an alert. It is more than the attempts of one or two odd tasks.
MAX_EXECUTOR_ERRORS: Final = 10
#: A success rate alert ends when the rate exceeds the threshold by this margin.
SUCCESS_MARGIN: Final = 0.1
#: A count or age alert ends when the value falls below this fraction of the threshold.
RECOVERY_FRACTION: Final = 0.8


@attrs.frozen(kw_only=True)
class AlarmRules:
    """Alert thresholds. A value of 0 disables the rule.

    Args:
        success: the minimum success rate of a worker.
        queue_age_s: the waiting time of the oldest ready task.
        expiries: expired leases, or expired tasks, per window.
        blocks: blocked requests per site and window.
    """

    success: float = 0.5
    queue_age_s: float = 3_600.0
    expiries: int = 20
    blocks: int = 5


@attrs.frozen(kw_only=True)
class Counts:
    """A worker's outcomes in the window."""

    done: int = 0
    failed: int = 0

    @property
    def total(self) -> int:
        return self.done + self.failed

    @property
    def share(self) -> float:
        """The success rate, or 1 if there are no outcomes."""
        return self.done / self.total if self.total else 1.0


def check_success(counts: Counts, rules: AlarmRules, *, is_active: bool) -> bool:
    """Return whether a worker's success rate is too low. The bar is higher while the alert is active."""
    if not rules.success or counts.total < (MIN_OUTCOMES // 2 if is_active else MIN_OUTCOMES):
        return False
    return counts.share < rules.success + (SUCCESS_MARGIN if is_active else 0.0)


def check_count(count: float, threshold: float, *, is_active: bool) -> bool:
    """Return whether a count or duration has reached its threshold. A threshold of 0 disables the check."""
    return threshold > 0 and count >= threshold * (RECOVERY_FRACTION if is_active else 1.0)


def check_queue_age(age_s: float | None, rules: AlarmRules, *, is_active: bool) -> bool:
    """Return whether the oldest ready task has waited too long. ``age_s`` is None if no task is ready."""
    return age_s is not None and check_count(age_s, rules.queue_age_s, is_active=is_active)
