"""The test that tells a worker that invents pages from a site that changes.

One outvoted fetch proves nothing, because an honest worker may have been served a different page. But a site does not
pick its victims: if it is to blame, each worker is outvoted in proportion to its number of compared fetches. A worker
is held responsible only if it has so many more than its share that chance is no plausible explanation.

Fetches are compared with those of the same job and host, since sites differ, and of the same position, since a page
that is updated always leaves its first fetch in the minority. Hosts that a worker visited only once form one group.
"""

from __future__ import annotations

import enum
from collections import Counter
from collections.abc import Container, Sequence
from math import exp, lgamma, log
from typing import Final, NamedTuple

__all__ = ["Fetch", "Verdict", "forfeits_reward", "has_broken_parser", "invents_pages"]

#: The test uses this many of the worker's latest fetches, and this many by other workers in the same period.
MAX_OWN_FETCHES: Final = 200
MAX_OTHER_FETCHES: Final = 1_000
#: An outvoted fetch is not paid if chance would explain the worker's record less often than this.
FORFEIT_CHANCE: Final = 0.02
#: The same for a ban.
BAN_CHANCE: Final = 1e-4
#: The test is repeated for as long as a worker runs, so a ban also requires this multiple of the other workers' rate.
BAN_RATIO: Final = 3
#: A worker is paid for misread pages, unless it misreads most pages and at least this many.
MAX_MISREADS: Final = 10


class Verdict(enum.StrEnum):
    """The outcome of a compared fetch."""

    #: Another worker saw the same page.
    AGREED = "agreed"
    #: Two other fetches agreed on a different page.
    OUTVOTED = "outvoted"
    #: The same, and one of the two was by a trusted worker.
    OVERRULED = "overruled"


class Fetch(NamedTuple):
    """A compared fetch. ``is_first`` is true for the first fetch of a page."""

    job: int
    host: int
    is_first: bool
    verdict: str


def forfeits_reward(own: Sequence[Fetch], others: Sequence[Fetch]) -> bool:
    """Return whether a worker is outvoted too often to be paid for its outvoted fetches."""
    chance, _ = _measure_excess(own, others, {Verdict.OUTVOTED, Verdict.OVERRULED})
    return chance < FORFEIT_CHANCE


def invents_pages(own: Sequence[Fetch], others: Sequence[Fetch]) -> bool:
    """Return whether a worker should be banned. Only trusted workers count against it, so others cannot frame it."""
    chance, is_large = _measure_excess(own, others, {Verdict.OVERRULED})
    return chance < BAN_CHANCE and is_large


def has_broken_parser(*, fetches: int, misreads: int) -> bool:
    """Return whether a worker misreads too many pages to be paid for them."""
    return misreads >= MAX_MISREADS and 2 * misreads > fetches


def _measure_excess(own: Sequence[Fetch], others: Sequence[Fetch], counted: Container[str]) -> tuple[float, bool]:
    """Return the probability of at least this many losses by chance, and whether they exceed ``BAN_RATIO``."""
    visits = Counter(fetch.host for fetch in own)

    def group_of(fetch: Fetch) -> tuple[int, int | None, bool]:
        return fetch.job, fetch.host if visits[fetch.host] > 1 else None, fetch.is_first

    own_sizes, other_sizes = Counter(map(group_of, own)), Counter(map(group_of, others))
    own_losses = [group_of(fetch) for fetch in own if fetch.verdict in counted]
    other_losses = [
        group for fetch in others if fetch.verdict != Verdict.AGREED and (group := group_of(fetch)) in own_sizes
    ]
    if not own_losses:
        return 1.0, False
    shares = [own_sizes[group] / (own_sizes[group] + other_sizes[group]) for group in own_losses + other_losses]
    # A binomial distribution with the mean share has a heavier tail than the exact one (Hoeffding, 1956).
    chance = _binomial_tail(len(own_losses), len(shares), sum(shares) / len(shares))
    at_others_rate = sum(own_sizes[group] / other_sizes[group] for group in other_losses)
    return chance, len(own_losses) >= BAN_RATIO * at_others_rate


def _binomial_tail(least: int, trials: int, probability: float) -> float:
    """Return the probability of at least ``least`` successes."""
    if probability >= 1:
        return 1.0
    return sum(
        exp(
            lgamma(trials + 1)
            - lgamma(hits + 1)
            - lgamma(trials - hits + 1)
            + hits * log(probability)
            + (trials - hits) * log(1 - probability)
        )
        for hits in range(least, trials + 1)
    )
