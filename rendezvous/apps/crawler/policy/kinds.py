"""Kinds of fetches, and the comparison of two. ``comparison`` decides which fetches to make."""

from __future__ import annotations

from collections import Counter
from typing import Final, NamedTuple

import attrs

from swarm.content.manifest import SAMPLE_WORDS, Look

#: The pages of one kind share this part of their combined words.
ALIKE: Final = 0.5
#: Two fetches of one URL agree if that share, plus the same share for their rows, reaches this sum.
AGREED: Final = 0.35
#: The variety of a kind counts if it is this many times that of another.
VARIETY_MARGIN: Final = 1.3
REFUTED_PAGE, REFUTED_FAILURE, FAILURE, PAGE = range(4)


@attrs.define(eq=False)
class Kind:
    """A job's failures with one reason, or its pages that share most words. Tasks and workers are numbers."""

    #: The first page, which is empty for failures, and the number of fetches that the job had made by then.
    look: Look
    since: int = 0
    counts: Counter[int] = attrs.field(factory=Counter)
    #: The workers that have got such a page, or have agreed with one.
    workers: set[int] = attrs.field(factory=set)
    samples: dict[int, Look] = attrs.field(factory=dict)
    #: The tasks that are held, with their fetches.
    tasks: dict[int, list[Fetch]] = attrs.field(factory=dict)
    accepted: set[int] = attrs.field(factory=set)
    #: The task whose note counts the accepted pages, once they are refuted.
    noted_on: int | None = None
    #: The number of checks by each worker.
    checks: Counter[int] = attrs.field(factory=Counter)
    #: Its pages have waited in vain for a dispute to be decided, so they are no longer held.
    is_undecided: bool = False
    #: The fetches of the latest refutation, and the workers on the two sides of all of them.
    refutation: tuple[Fetch, ...] = ()
    losers: set[int] = attrs.field(factory=set)
    witnesses: set[int] = attrs.field(factory=set)

    @property
    def is_refuted(self) -> bool:
        return bool(self.losers)

    @property
    def variety(self) -> float:
        """1 if all pages have their own words, about 0.5 if they differ only in numbers, and less if they are equal."""
        looks = self.samples.values()
        distinct = len({look.words_digest for look in looks}) + len({look.text_digest for look in looks})
        return distinct / (2 * len(looks))


class Fetch(NamedTuple):
    """One worker's outcome for a task. A failure has a reason, and an empty look."""

    task: int
    worker: int
    at: float
    kind: Kind
    look: Look
    reason: str

    @property
    def rank(self) -> int:
        if self.kind.is_refuted:
            return REFUTED_FAILURE if self.reason else REFUTED_PAGE
        return FAILURE if self.reason else PAGE


def _measure_similarity(first: tuple[int, ...], second: tuple[int, ...]) -> float:
    """Estimate the share of their combined words that two texts have in common, from the lowest hashes of each."""
    shared = set(first).intersection(second)
    if not shared:
        return float(first == second)
    combined = sorted({*first, *second})[:SAMPLE_WORDS]
    return len(shared.intersection(combined)) / len(combined)


def is_same_kind(first: Look, second: Look) -> bool:
    """Return whether the pages of two URLs are alike, as two products of a shop are, or two copies of a notice."""
    if first.redirect or second.redirect:
        return first.redirect == second.redirect
    return bool(first.fields) == bool(second.fields) and _measure_similarity(first.words, second.words) >= ALIKE


def agree(first: Look, second: Look) -> bool:
    """Return whether two fetches of one URL gave the same page.

    The words and the rows add up. A banner may leave a third of the words in common, while "sold out" in place of
    "available" leaves half of the rows. A notice shares neither. A very short page also agrees with a version that only
    adds words.
    """
    if (first.redirect, bool(first.fields)) != (second.redirect, bool(second.fields)):
        return False
    short, long = sorted((first, second), key=lambda look: look.size)
    comparable = [word for word in short.words if long.size <= SAMPLE_WORDS or word <= max(long.words, default=0)]
    if len(comparable) > 2 and set(long.words).issuperset(comparable):
        return True
    return _measure_similarity(first.words, second.words) + _measure_similarity(first.result, second.result) >= AGREED


def outweighs(page: Fetch, other: Fetch, *, common: list[Kind]) -> bool:
    """Return whether a page is the site's, and another version of it is not.

    A filter gives the same page for different URLs, so the kind with more variety wins: a shop's products beat "Access
    denied". A ``common`` kind is one that every worker has had. It cannot lose that way, because a site's pages may
    differ only in numbers.
    """
    if page.look.is_certain != other.look.is_certain:
        return page.look.is_certain
    if bool(page.look.redirect) != bool(other.look.redirect):
        return not page.look.redirect
    variety, other_variety = page.kind.variety, other.kind.variety
    if other.kind not in common and variety > VARIETY_MARGIN * other_variety:
        return True
    if page.kind not in common and other_variety > VARIETY_MARGIN * variety:
        return False
    if page.look.fields != other.look.fields:
        is_index = other.look.has_links and not other.look.fields  # a notice's heading may fill a field that it lacks
        return page.look.fields > other.look.fields and not is_index
    return common == [page.kind] and variety >= 0.5


def is_contradicted(failure: Fetch, fetches: list[Fetch], *, is_retried: bool) -> bool:
    """Return whether a failure must not pass for a dead link, because only workers that often fail wrongly had it."""
    kind = failure.kind
    is_unconfirmed = bool(kind.witnesses - kind.losers) and all(fetch.worker in kind.losers for fetch in fetches)
    return (is_unconfirmed and not is_retried) or any(fetch.rank == PAGE for fetch in fetches)
