"""Sampling rates and penalties for spot checks.

A spot check verifies a result's rows against the page that was stored with it, without contacting the site. Rows that
are not on the page were fabricated or come from a broken machine. Either way, the result is rejected.

The page itself could be fabricated too, so a second worker refetches some pages. If the two disagree, a third breaks
the tie. Being outvoted does not prove dishonesty, because sites change and serve different pages to different visitors.
It does extend the period in which all of the worker's pages are refetched, so a worker that is outvoted repeatedly is
rarely paid for those pages.

A worker's *streak* is the number of consecutive checks that it has passed. Penalties can make it negative.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

import attrs

#: Based on BOINC's adaptive replication (https://boinc.berkeley.edu/trac/wiki/AdaptiveReplication). Every result is
#: checked until the streak reaches this length. With a streak of n, the probability is then 1/n.
PROVEN_AFTER: Final = 10
#: Row checks take only milliseconds, so they run at ten times that rate. This floor ensures that no worker is exempt.
LEAST_SHARE: Final = 0.02
#: The minimum fraction of pages that are refetched.
LEAST_FETCHED: Final = 0.01
#: The maximum number of workers that fetch a page before a result is accepted.
MOST_WORKERS: Final = 3
#: Each time that a worker is outvoted, it must pass this many additional checks.
ALONE_COSTS: Final = 5
#: The penalty is bounded, because an honest worker may have crawled a site that changes on every request.
LEAST_RIGHT: Final = -50
#: A worker is banned from the whole swarm after this many failed spot checks within the window.
REFUTED_AFTER: Final = 3
WINDOW_S: Final = 7 * 86_400.0
#: The length of the ban, unless an operator lifts it.
BARRED_S: Final = 30 * 86_400.0


def share_checked(found_right: int) -> float:
    """Return the fraction of a worker's results whose rows are checked, given its streak."""
    return max(PROVEN_AFTER / max(found_right, PROVEN_AFTER), LEAST_SHARE)


def share_fetched(found_right: int) -> float:
    """Return the fraction of a worker's pages that a second worker refetches, given its streak."""
    return 1.0 if found_right < PROVEN_AFTER else max(1 / found_right, LEAST_FETCHED)


def right_after_alone(found_right: int) -> int:
    """Return a worker's streak after two other workers outvoted it."""
    return max(min(found_right, 0) - ALONE_COSTS, LEAST_RIGHT)


def right_after_refuted(found_right: int, *, may_be_misread: bool) -> int:
    """Return a worker's streak after a failed spot check.

    A positive streak is reset, or only halved if a different parser version could explain the mismatch.
    """
    passed = max(found_right, 0)
    return found_right - passed + (passed // 2 if may_be_misread else 0)


def is_suspect(found_right: int) -> bool:
    """Return whether a worker still has a penalty for being outvoted. If so, it is not paid for refetched pages."""
    return found_right < 0


#: A digest of each non-empty field in a result.
View = Mapping[str, str]


def agree(one: View, other: View) -> bool:
    """Return whether two workers saw the same page, meaning that at least half of the fields match.

    An exact match is not required, because a price or a date can change between requests.
    """
    matching = sum(other.get(field) == digest for field, digest in one.items())
    return 2 * matching >= len({*one, *other})


@attrs.frozen(kw_only=True)
class Compared:
    """The outcome of comparing a result with earlier results for the same task.

    Args:
        is_open: another worker must fetch the page before a result is accepted.
        agreed: the indices of the earlier results that match.
        alone: the indices of the earlier results that were outvoted.
    """

    is_open: bool = False
    agreed: tuple[int, ...] = ()
    alone: tuple[int, ...] = ()


def compare(view: View, earlier: Sequence[View]) -> Compared:
    """Compare a result with the task's earlier results, which are given oldest first."""
    agreed = tuple(index for index, other in enumerate(earlier) if agree(view, other))
    if not agreed:  # if all three differ, the page changes on every request, so accept the third
        return Compared(is_open=0 < len(earlier) < MOST_WORKERS - 1)
    return Compared(agreed=agreed, alone=tuple(index for index in range(len(earlier)) if index not in agreed))


def is_barred(refuted: int) -> bool:
    """Return whether this many failed spot checks within the window lead to a ban."""
    return refuted >= REFUTED_AFTER
