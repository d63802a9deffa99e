"""Sampling rates and penalties for spot checks.

A spot check verifies a result's rows against the page that was stored with it, without contacting the site. Rows that
are not on the page were fabricated or come from a broken machine. Either way, the result is rejected.

The page itself could be fabricated too, so a second worker refetches some pages. If the two disagree, a third breaks
the tie. No worker confirms its own result, not even a trusted one, whose network may be filtered. Being outvoted does
not prove dishonesty, because sites change and serve different pages to different visitors. It does extend the period in
which all of the worker's pages are refetched, which gathers evidence for ``outvotes``.

A worker's *streak* is the number of consecutive checks that it has passed. Penalties can make it negative.
"""

from __future__ import annotations

import enum
from collections.abc import Mapping, Sequence, Set
from itertools import combinations
from typing import Final, NamedTuple

import attrs

from swarm.model import Address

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
#: The number of workers that it takes to settle a dispute.
MAX_WORKERS: Final = 3
#: Three fetches each for two workers, which will probably meet on a page that has two random variants.
MAX_FETCHES: Final = 6
#: If one worker gets a page this often in a row, the others cannot take it, for example because they are cooling off.
MAX_CONSECUTIVE_FETCHES: Final = 3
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


#: A digest of each non-empty field in a result.
View = Mapping[str, str]


def agree(one: View, other: View) -> bool:
    """Return whether two workers saw the same page, meaning that at least half of the fields match.

    An exact match is not required, because a price or a date can change between requests.
    """
    matching = sum(other.get(field) == digest for field, digest in one.items())
    return 2 * matching >= len({*one, *other})


class Sighting(NamedTuple):
    """What one fetch of a page, or one run of a call, returned."""

    worker: Address
    view: View


@attrs.frozen(kw_only=True)
class Comparison:
    """The indices of the earlier results that match a confirmed result, and of those that it outvotes."""

    agreed: tuple[int, ...] = ()
    outvoted: tuple[int, ...] = ()


def compare(latest: Sighting, earlier: Sequence[Sighting]) -> Comparison:
    """Compare a result with the task's earlier ones. The comparison is empty unless another worker agrees."""
    agreed = tuple(index for index, other in enumerate(earlier) if agree(latest.view, other.view))
    if all(earlier[index].worker == latest.worker for index in agreed):
        return Comparison()
    return Comparison(agreed=agreed, outvoted=tuple(index for index in range(len(earlier)) if index not in agreed))


class Step(enum.Enum):
    """The next step for a page on which no two workers agree."""

    #: The page changes between visits, so the latest fetch is as good as any.
    ACCEPT = enum.auto()
    #: A worker that has not fetched the page should do so.
    ASK_OUTSIDER = enum.auto()
    #: One of the earlier workers may fetch the page again, and may then see what another has seen.
    ASK_PARTY = enum.auto()
    #: Nobody decides. If the fetches disagree, none of them is delivered.
    GIVE_UP = enum.auto()


def choose_step(fetches: Sequence[Sighting], *, available: Set[Address], trusted: Set[Address]) -> Step:
    """Decide how the check of a page continues.

    Args:
        fetches: the fetches so far, oldest first. No other worker agrees with the last one.
        available: the workers that could fetch the page now.
        trusted: the workers that the operator trusts.
    """
    latest = fetches[-1].worker
    parties = {fetch.worker for fetch in fetches}
    recent = [fetch.worker for fetch in fetches[-MAX_CONSECUTIVE_FETCHES:]]
    may_continue = len(fetches) < MAX_FETCHES and recent.count(latest) < MAX_CONSECUTIVE_FETCHES
    if _is_changing(fetches):
        # Any worker could invent a page that nobody else sees, so a trusted worker's fetch is preferred.
        awaits_trusted = latest not in trusted and not trusted.isdisjoint(available)
        return Step.ASK_PARTY if awaits_trusted and may_continue else Step.ACCEPT
    if may_continue and available - parties:
        return Step.ASK_OUTSIDER
    if may_continue and len(parties) > 1 and available - {latest}:
        return Step.ASK_PARTY
    return Step.GIVE_UP


def _is_changing(fetches: Sequence[Sighting]) -> bool:
    """Return whether the differences belong to the page, rather than to one worker's view of it.

    That takes three workers, or two that each get a new page on every visit.
    """
    latest = fetches[-1]
    others = [fetch for fetch in fetches if fetch.worker != latest.worker]
    if not any(latest.view.keys() >= other.view.keys() for other in others if other.view):
        return False  # a portal or an error page lacks the usual fields
    if len({other.worker for other in others}) >= MAX_WORKERS - 1:
        return True
    has_repeats = min(len(others), len(fetches) - len(others)) > 1
    return has_repeats and not _is_any_repeated(fetches)


def _is_any_repeated(fetches: Sequence[Sighting]) -> bool:
    return any(agree(one.view, other.view) for one, other in combinations(fetches, 2))


def should_ban(failed_checks: int) -> bool:
    """Return whether this many failed spot checks within the window lead to a ban."""
    return failed_checks >= MAX_FAILED_CHECKS
