"""The rule that decides whether a pagination ended at the end of its list.

The worker applies it to a page that leads to no other, and the root to a page or a request that repeats.
"""

from __future__ import annotations

from swarm.apps.crawler.links.skips import HEURISTIC_SKIPS, Skip
from swarm.content.steps import Progress


def judge_end(progress: Progress, cause: Skip | None) -> Skip | None:
    """Return the skip to record for the end of a pagination. The list is incomplete if it is in ``HEURISTIC_SKIPS``.

    Args:
        progress: What the pages have declared. It overrules the appearance of the last one.
        cause: What the last page alone suggests, or None if it is an ordinary last page.
    """
    if progress.skips_rows and cause not in HEURISTIC_SKIPS and (progress.is_short or progress.total is None):
        return Skip.WRONG_INCREMENT
    if progress.is_complete:
        return None
    return Skip.MISSING_ROWS if progress.is_short and cause not in HEURISTIC_SKIPS else cause


def describe_progress(progress: Progress) -> str:
    """Return how much of the list was read, or an empty string if the site declared no higher total."""
    if not progress.is_short:
        return ""
    changes = []
    if progress.repeats:
        changes.append(f"{progress.repeats:,} came again on a later page")
    if progress.removed:
        changes.append(f"the total fell by {progress.removed:,}")
    description = f"{progress.rows:,} of {progress.expected_rows:,} rows"
    return f"{description} ({'; '.join(changes)})" if changes else description
