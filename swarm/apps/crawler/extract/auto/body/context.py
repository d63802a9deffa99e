"""The features of the second regression: a paragraph's place among those that the first one favours."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from swarm.apps.crawler.extract.auto.body.layout import Element, Layout, Totals

#: What a character of boilerplate costs a container, where a character of text earns 1.
_BOILERPLATE_PENALTY: Final = 0.1
#: The container and its core are the smallest elements with these shares of the best element's gain.
_CONTAINER_SHARE: Final = 0.85
_CORE_SHARE: Final = 0.55
#: An ``article`` element with less text may hold only the headline and a summary.
_MIN_ENTRY_CHARS: Final = 500
#: The opening and the closing of a text are about this long.
_EDGE_CHARS: Final = 200
#: Outside the container, a paragraph with a lower score is not considered. This halves the work.
_MIN_OUTSIDE_SCORE: Final = -4
_MAX_SCORE: Final = 6
_GROUP_LEVELS: Final = 3
_MAX_TEASER_PARAGRAPHS: Final = 4


def to_probability(score: float) -> float:
    return (1 + math.tanh(score / 2)) / 2


def describe_context(layout: Layout, scores: Sequence[float]) -> Iterator[tuple[int, dict[str, float]]]:
    """Yield the index and the features of each candidate, given the scores of the first regression."""
    context = _Context(layout, scores)
    for index, score in enumerate(scores):
        is_excluded = index == layout.headline or index in layout.excluded
        if not is_excluded and (score >= _MIN_OUTSIDE_SCORE or index in context.container):
            yield index, context.describe(index)


class _Context:
    """Where a page's text is. A paragraph's *mass* is its length, discounted by any doubt that it is text."""

    def __init__(self, layout: Layout, scores: Sequence[float]) -> None:
        self._layout = layout
        self._scores = scores
        self._probabilities = probabilities = [
            0 if index in layout.excluded else to_probability(score) for index, score in enumerate(scores)
        ]
        lengths = [len(paragraph.text) for paragraph in layout.paragraphs]
        kept = [probability * length for probability, length in zip(probabilities, lengths, strict=True)]
        masses = [probability * chars for probability, chars in zip(probabilities, kept, strict=True)]
        self._chars, self._kept, self._mass = Totals(lengths), Totals(kept), Totals(masses)
        self._links = Totals(paragraph.link_chars for paragraph in layout.paragraphs)
        self._total = self._mass.total or 1
        self._typical_score = sum(mass * score for mass, score in zip(masses, scores, strict=True)) / self._total
        paths = [block.path for block in layout.blocks]
        self._path_chars, self._path_mass = _sum_by(paths, lengths), _sum_by(paths, masses)
        self._path_share = _compare_with_largest(self._path_mass)
        self._section_share = _compare_with_largest(_sum_by((block.section for block in layout.blocks), masses))
        self.container, self._core = self._find_containers()
        entries = (
            element.span
            for element in layout.elements.values()
            if element.tag == "article" and layout.headline in element.span
        )
        self._entry = min((span for span in entries if self._mass[span] > _MIN_ENTRY_CHARS), key=len, default=None)
        self._groups: dict[range, dict[str, float]] = {}

    def describe(self, index: int) -> dict[str, float]:
        layout, score = self._layout, self._scores[index]
        block, kind, place = layout.blocks[index], layout.kinds[index], self._find_place(index)
        before = max(0, self._mass[range(layout.headline + 1, index)])
        after = self._mass[range(index + 1, len(self._scores))]
        features = {
            "score": max(-_MAX_SCORE, min(score, _MAX_SCORE)) / 2,
            "relative_score": max(-_MAX_SCORE, min(score - self._typical_score, 2)) / 2,
            "probability": self._probabilities[index],
            f"place:{place}": 1,
            f"place:{place},{kind}": 1,
            f"kind:{kind}": 1,
            f"tag:{block.tag}": 1,
            f"entry:{self._entry and index in self._entry}": 1,
            f"previous:{kind}": self._probabilities[index - 1] if index else 0,
            f"next:{kind}": sum(self._probabilities[index + 1 : index + 2]),
            f"closing:{kind}": math.exp(-after / _EDGE_CHARS),
            "before": before / self._total,
            "path": self._path_share[block.path],
            "path_mass": self._path_mass[block.path] / self._path_chars[block.path],
            "section": self._section_share[block.section],
            f"section:{kind}": self._section_share[block.section],
            **self._describe_groups(block),
        }
        if index > layout.headline:
            features[f"opening:{kind}"] = math.exp(-before / _EDGE_CHARS)
        if index > layout.headline >= 0:
            features[f"near:{kind}"] = 1 / (index - layout.headline)
        if self._section_share[block.section] == 1 and index in self.container and not block.is_named:
            features[f"plain:{kind}"] = 1
        if copy := layout.copies[index]:
            features[copy] = 1
        return features

    def _find_containers(self) -> Iterator[range]:
        sections = (element for element in self._layout.elements.values() if element.section == element.path)
        spans = {range(len(self._scores)), *(section.span for section in sections)}
        gains = {
            span: self._mass[span] - _BOILERPLATE_PENALTY * (self._chars[span] - self._kept[span])
            for span in spans
            if span
        }
        best = max(gains.values(), default=0)
        for share in (_CONTAINER_SHARE, _CORE_SHARE):
            candidates = (span for span, gain in gains.items() if gain >= min(best, share * best))
            yield min(candidates, key=lambda span: (len(span), span.start), default=range(0))

    def _find_place(self, index: int) -> str:
        if index <= self._layout.headline:
            return "above"
        if index in self._core:
            return "core"
        return "inside" if index in self.container else "before" if index < self.container.start else "after"

    def _describe_groups(self, element: Element) -> dict[str, float]:
        """Describe the innermost elements that hold a paragraph together with more and more others."""
        element = _find_larger(element, 1)
        span = element.span
        if span not in self._groups:
            is_small = len(span) <= _MAX_TEASER_PARAGRAPHS
            features = self._groups[span] = {f"group_start:{self._layout.kinds[span.start]},{is_small}": 1}
            for level in range(_GROUP_LEVELS):
                features[f"group{level}"] = math.sqrt(self._mass[element.span] / self._total)
                features[f"group{level}_kept"] = self._kept[element.span] / self._chars[element.span]
                features[f"group{level}_links"] = self._links[element.span] / self._chars[element.span]
                element = _find_larger(element, len(element.span))
        return self._groups[span]


def _find_larger(element: Element, size: int) -> Element:
    while len(element.span) <= size and element.parent is not None:
        element = element.parent
    return element


def _sum_by(keys: Iterable[int], values: Iterable[float]) -> dict[int, float]:
    sums: defaultdict[int, float] = defaultdict(float)
    for key, value in zip(keys, values, strict=True):
        sums[key] += value
    return sums


def _compare_with_largest(sums: dict[int, float]) -> dict[int, float]:
    largest = max(sums.values(), default=0) or 1
    return {key: math.sqrt(value / largest) for key, value in sums.items()}
