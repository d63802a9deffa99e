"""The test that tells a worker that invents pages from a site that changes.

One outvoted fetch (a *loss*) proves nothing, because an honest worker may have been served a different page. But if the
site is the cause, each worker's losses are proportional to its number of compared fetches. A worker is penalised only
if its losses exceed that share by a statistically significant margin.

That takes many fetches by other workers. A worker that loses unusually often is therefore paused after each loss, so
that the others can catch up, and so that a trusted worker can fetch pages first for it to repeat.

Fetches are compared with those of the same job and host, since sites differ, and of the same position, since a page
that is updated always leaves its first fetch in the minority. Hosts that a worker visited only once form one group.
"""

from __future__ import annotations

import enum
from collections import Counter
from collections.abc import Container, Sequence
from itertools import product
from math import comb
from typing import Final, NamedTuple

#: The test uses this many of the worker's latest fetches, and this many by other workers in the same period.
MAX_OWN_FETCHES: Final = 200
MAX_OTHER_FETCHES: Final = 1_000
#: An outvoted fetch is not paid if chance would explain the worker's record less often than this.
FORFEIT_CHANCE: Final = 0.02
#: The same for a ban.
BAN_CHANCE: Final = 1e-4
#: The test is repeated for as long as a worker runs, so a ban also requires this multiple of the other workers' rate.
BAN_RATIO: Final = 3
#: A worker that reaches this multiple but is not yet banned gets no tasks for the host for this long after each loss.
PAUSE_S: Final = 5.0
#: A worker is paid for misread pages, unless it misreads most pages and at least this many.
MAX_MISREADS: Final = 10


class Agreement(enum.StrEnum):
    """The outcome of a compared fetch."""

    #: Another worker saw the same page.
    AGREED = "agreed"
    #: Two other fetches agreed on a different page.
    OUTVOTED = "outvoted"
    #: The same, and one of the two was by a trusted worker.
    OVERRULED = "overruled"
    #: Outvoted, possibly by the same site update as an earlier fetch. It counts only as evidence about the site.
    EXCUSED = "excused"


class Fetch(NamedTuple):
    """A compared fetch. ``is_first`` is true for the first fetch of a page."""

    job: int
    host: int
    is_first: bool
    verdict: str


class _Excess(NamedTuple):
    """How a worker's losses compare with those of other workers.

    Args:
        chance: the probability of at least as many losses if the site is to blame.
        is_large: whether it loses at least ``BAN_RATIO`` times as often.
    """

    chance: float
    is_large: bool


def forfeits_reward(own: Sequence[Fetch], others: Sequence[Fetch]) -> bool:
    """Return whether a worker is outvoted too often to be paid for its outvoted fetches."""
    return _measure_excess(own, others, {Agreement.OUTVOTED, Agreement.OVERRULED}).chance < FORFEIT_CHANCE


def invents_pages(own: Sequence[Fetch], others: Sequence[Fetch]) -> bool:
    """Return whether a worker should be banned. Only trusted workers count against it, so others cannot frame it."""
    excess = _measure_excess(own, others, {Agreement.OVERRULED})
    return excess.chance < BAN_CHANCE and excess.is_large


def returns_wrong_results(own: Sequence[Fetch], others: Sequence[Fetch]) -> bool:
    """Return whether a worker should be kept from a function. One that is not deterministic outvotes all alike."""
    excess = _measure_excess(own, others, {Agreement.OUTVOTED})
    return excess.chance < BAN_CHANCE and excess.is_large


def needs_pause(own: Sequence[Fetch], others: Sequence[Fetch]) -> bool:
    """Return whether a worker loses often enough for a ban, even if the evidence is not yet significant."""
    return _measure_excess(own, others, {Agreement.OVERRULED}).is_large


def has_broken_parser(*, fetches: int, misreads: int) -> bool:
    """Return whether a worker misreads too many pages to be paid for them."""
    return misreads >= MAX_MISREADS and 2 * misreads > fetches


def _measure_excess(own: Sequence[Fetch], others: Sequence[Fetch], counted: Container[str]) -> _Excess:
    """Compare a worker's losses with those of other workers, using Fisher's exact test stratified by group."""
    visits = Counter(fetch.host for fetch in own)
    others = _match_positions(own, others)

    def group_of(fetch: Fetch) -> tuple[int, int | None, bool]:
        return fetch.job, fetch.host if visits[fetch.host] > 1 else None, fetch.is_first

    own_sizes, other_sizes = Counter(map(group_of, own)), Counter(map(group_of, others))
    own_losses = Counter(group_of(fetch) for fetch in own if fetch.verdict in counted)
    other_losses = Counter(group_of(fetch) for fetch in others if fetch.verdict != Agreement.AGREED)
    chances = [1.0]  # of each number of own losses, if each group's losses were dealt out at random
    for group, size in own_sizes.items():
        chances = _convolve(chances, _hypergeometric(size, other_sizes[group], own_losses[group] + other_losses[group]))
    at_others_rate = sum(own_sizes[group] * losses / other_sizes[group] for group, losses in other_losses.items())
    return _Excess(sum(chances[own_losses.total() :]), own_losses.total() >= BAN_RATIO * at_others_rate)


def _match_positions(own: Sequence[Fetch], others: Sequence[Fetch]) -> list[Fetch]:
    """Count evenly spaced first fetches by other workers as second ones, until their mix matches the worker's.

    A worker that only repeats other workers' fetches would otherwise have nothing to be compared with. A first fetch
    is at least as likely to be outvoted as a second one, so this never counts against the worker.
    """
    firsts, seconds = [fetch for fetch in others if fetch.is_first], [fetch for fetch in others if not fetch.is_first]
    wanted = len(others) * sum(fetch.is_first for fetch in own) // max(len(own), 1)
    return seconds + [
        fetch._replace(is_first=index * wanted % len(firsts) < wanted) for index, fetch in enumerate(firsts)
    ]


def _hypergeometric(own: int, others: int, losses: int) -> list[float]:
    """Return the probabilities that 0, 1, 2... of the losses fall on a worker's own fetches."""
    total = comb(own + others, losses)
    return [comb(own, hits) * comb(others, losses - hits) / total for hits in range(min(own, losses) + 1)]


def _convolve(left: Sequence[float], right: Sequence[float]) -> list[float]:
    """Return the distribution of the sum of two independent counts."""
    sums = [0.0] * (len(left) + len(right) - 1)
    for (one, one_chance), (other, other_chance) in product(enumerate(left), enumerate(right)):
        sums[one + other] += one_chance * other_chance
    return sums
