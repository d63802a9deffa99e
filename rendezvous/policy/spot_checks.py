"""Sampling rates and penalties for spot checks.

A spot check verifies a result's rows against the page that was stored with it, without contacting the site. Rows that
are not on the page were fabricated or come from a broken machine. Either way, the result is rejected.

The page itself could be fabricated too, so a second worker refetches some pages. If the two disagree, a third breaks
the tie. Being outvoted does not prove dishonesty, because sites change and serve different pages to different visitors.
It does extend the period in which all of the worker's pages are refetched, which gathers evidence for ``outvotes``.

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
MIN_CHECK_RATE: Final = 0.02
#: Every page is refetched until the streak reaches this length. A worker that invents one page in five gets that far
#: in 0.1% of cases.
REFETCH_UNTIL: Final = 30
#: The minimum fraction of pages that are refetched.
MIN_REFETCH_RATE: Final = 0.01
#: The maximum number of workers that fetch a page before a result is accepted.
MAX_WORKERS: Final = 3
#: Each time that a worker is outvoted, it must pass this many additional checks.
OUTVOTED_PENALTY: Final = 10
#: The penalty is bounded, because an honest worker may have crawled a site that changes on every request.
MIN_STREAK: Final = -50
#: A worker is banned from the whole swarm after this many failed spot checks within the window.
MAX_FAILED_CHECKS: Final = 3
WINDOW_S: Final = 7 * 86_400.0
#: The length of the ban, unless an operator lifts it.
BAN_S: Final = 30 * 86_400.0


def check_rate(streak: int) -> float:
    """Return the fraction of a worker's results whose rows are checked, given its streak."""
    return max(PROVEN_AFTER / max(streak, PROVEN_AFTER), MIN_CHECK_RATE)


def refetch_rate(streak: int) -> float:
    """Return the fraction of a worker's pages that a second worker refetches, given its streak."""
    return 1.0 if streak < REFETCH_UNTIL else max(1 / streak, MIN_REFETCH_RATE)


def streak_after_outvoted(streak: int) -> int:
    """Return a worker's streak after two other workers outvoted it."""
    return max(min(streak, 0) - OUTVOTED_PENALTY, MIN_STREAK)


def streak_after_failed_check(streak: int, *, may_be_misread: bool) -> int:
    """Return a worker's streak after a failed spot check.

    A positive streak is reset, or only halved if a different parser version could explain the mismatch.
    """
    passed = max(streak, 0)
    return streak - passed + (passed // 2 if may_be_misread else 0)


def is_suspect(streak: int) -> bool:
    """Return whether a worker still has a penalty for being outvoted."""
    return streak < 0


#: A digest of each non-empty field in a result.
View = Mapping[str, str]


def agree(one: View, other: View) -> bool:
    """Return whether two workers saw the same page, meaning that at least half of the fields match.

    An exact match is not required, because a price or a date can change between requests.
    """
    matching = sum(other.get(field) == digest for field, digest in one.items())
    return 2 * matching >= len({*one, *other})


@attrs.frozen(kw_only=True)
class Comparison:
    """The outcome of comparing a result with earlier results for the same task.

    Args:
        is_open: another worker must fetch the page before a result is accepted.
        agreed: the indices of the earlier results that match.
        outvoted: the indices of the earlier results that were outvoted.
    """

    is_open: bool = False
    agreed: tuple[int, ...] = ()
    outvoted: tuple[int, ...] = ()


def compare(view: View, earlier: Sequence[View], *, has_suspect: bool = False) -> Comparison:
    """Compare a result with the task's earlier results, which are given oldest first.

    If one of those is a suspect's, a three-way split gets a fourth fetch, which may still expose an invented page.
    """
    agreed = tuple(index for index, other in enumerate(earlier) if agree(view, other))
    if not agreed:  # if all differ, the page changes on every request, so accept the last
        return Comparison(is_open=0 < len(earlier) < MAX_WORKERS - 1 + has_suspect)
    return Comparison(agreed=agreed, outvoted=tuple(index for index in range(len(earlier)) if index not in agreed))


def should_ban(failed_checks: int) -> bool:
    """Return whether this many failed spot checks within the window lead to a ban."""
    return failed_checks >= MAX_FAILED_CHECKS
