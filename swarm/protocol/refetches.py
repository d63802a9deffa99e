"""The expected number of verification fetches in a job with spot checks, for quotes and budget checks."""

from __future__ import annotations

from typing import Final

#: Every page of a new worker is fetched again. This allows for about five new workers.
FIRST_PAGES: Final = 100
#: After that, one page in this many.
LATER_PAGES_PER_REFETCH: Final = 20


def estimate_refetches(tasks: int) -> int:
    """Estimate the number of repeat fetches for this many pages, on a site that rarely changes."""
    return min(tasks, FIRST_PAGES) + max(0, tasks - FIRST_PAGES) // LATER_PAGES_PER_REFETCH
