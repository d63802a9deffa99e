"""The main list of repeated records on a page, such as products, posts or search results.

Every group of repeated elements is a candidate. A linear model scores the largest ones by their records and their
surroundings, and the best is the page's list if its score is positive. ``scripts/dev/train_lists`` fits the weights.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from selectolax.lexbor import LexborNode

from swarm.crawler.extract.auto.lists.boxes import Box
from swarm.crawler.extract.auto.lists.candidates import build_records, group_boxes
from swarm.crawler.extract.auto.lists.columns import find_shared_texts, read_columns
from swarm.crawler.extract.auto.lists.context import Context, Place
from swarm.crawler.extract.auto.lists.features import MAX_RELATED, describe_list
from swarm.crawler.extract.auto.lists.links import find_own_links
from swarm.crawler.extract.auto.lists.lone import find_lone_record
from swarm.crawler.extract.auto.lists.siblings import find_siblings
from swarm.crawler.extract.auto.rows import AutoRow
from swarm.crawler.extract.html_tree import HtmlPage
from swarm.crawler.extract.page_data import PageData

__all__ = ["find_records"]

#: Only this many groups are scored: those with the most text, of which a record counts up to ``FULL_RECORD_SIZE``.
MAX_CANDIDATES: Final = 10
FULL_RECORD_SIZE: Final = 150
#: Once a list is found, groups with less than this share of its text are not scored.
MIN_SHARE: Final = 0.3
#: The scores that suffice if something else suggests a list: a page number, or the user's example.
MIN_NUMBERED_SCORE: Final = -3.0
MIN_EXAMPLE_SCORE: Final = -6.0
#: A directory, such as category tiles or annotated links, has plain records and often a long introduction.
MIN_DIRECTORY_SCORE: Final = -1.0
#: Its records are built alike and fill a part of the page. These are the least values of their features.
_DIRECTORY: Final = {"own_link": 1, "similarity": 0.9, "box_share": 1 / 3}
WEIGHTS_PATH: Final = Path(__file__).with_name("weights.json")
_WEIGHTS: Final[Mapping[str, float]] = json.loads(WEIGHTS_PATH.read_bytes())["weights"]


class Candidate(NamedTuple):
    records: Sequence[Box]
    features: Mapping[str, float]

    @property
    def score(self) -> float:
        return sum(_WEIGHTS[name] * value for name, value in self.features.items())


def find_records(page: HtmlPage, data: PageData) -> list[AutoRow]:
    """Return the records of a page's main list, or none if the page is not a list."""
    context = Context(page, data)
    layout, records = context.layout, _choose_records(context, data)
    shared = find_shared_texts(layout, records)
    return [
        AutoRow(
            read_columns(
                layout,
                record,
                link,
                base_url=data.base_url,
                language=context.language,
                is_button=is_button,
                shared=shared,
            ),
            record.element,
        )
        for record, (link, is_button) in zip(records, find_own_links(layout, records), strict=True)
    ]


def is_plausible_list(page: HtmlPage, data: PageData, elements: Sequence[LexborNode]) -> bool:
    """Return whether elements that the user pointed at could be the records of the page's main list."""
    context = Context(page, data)
    ids = {element.mem_id for element in elements}
    records = [box for box in context.layout.boxes if box.size and box.element.mem_id in ids]
    records = [box for box in records if context.find_place(box) != Place.SECONDARY]
    return len(records) > 1 and Candidate(records, describe_list(context, records)).score > MIN_EXAMPLE_SCORE


def _choose_records(context: Context, data: PageData) -> Sequence[Box]:
    best = max(iter_candidates(context), key=lambda candidate: candidate.score, default=None)
    is_list = best is not None and best.score > _require_score(context, best)
    may_be_menu = best and context.is_numbered and not best.features["linked_title"] and not best.features["fields"]
    if (not is_list or may_be_menu) and (lone := find_lone_record(context, data)):
        return [lone]
    return best.records if best and is_list else []


def _require_score(context: Context, candidate: Candidate) -> float:
    """Return the score above which the best candidate is the page's list."""
    features = candidate.features
    # The last page of a list can be too short to convince on its own, or to outweigh a menu.
    if context.is_numbered and features["linked_title"]:
        return MIN_NUMBERED_SCORE
    is_directory = len(candidate.records) > MAX_RELATED and all(
        features[name] >= _DIRECTORY[name] for name in _DIRECTORY
    )
    may_be_item = context.is_single_item or context.is_shared_as_article
    return MIN_DIRECTORY_SCORE if is_directory and not may_be_item else 0


def iter_candidates(context: Context, min_share: float = MIN_SHARE) -> Iterator[Candidate]:
    """Yield the largest groups of repeated elements outside sidebars and menus, with their features."""
    seen: set[tuple[int, ...]] = set()
    min_size = 0.0
    for group in sorted(group_boxes(context.layout), key=_measure, reverse=True):
        if len(seen) >= MAX_CANDIDATES or _measure(group) < min_size:
            return
        for part in _split_by_place(context, group):
            if len(records := build_records(context.layout, part)) < 2:
                continue
            records = _add_siblings(context, records)
            if (indexes := tuple(box.index for box in records)) not in seen:
                seen.add(indexes)
                candidate = Candidate(records, describe_list(context, records))
                yield candidate
                if candidate.score > 0:
                    min_size = max(min_size, min_share * _measure(part))


def _measure(group: Sequence[Box]) -> int:
    return sum([box.size if box.size < FULL_RECORD_SIZE else FULL_RECORD_SIZE for box in group])


def _split_by_place(context: Context, group: Sequence[Box]) -> list[list[Box]]:
    places: dict[Place, list[Box]] = defaultdict(list)
    for box in group:
        places[context.find_place(box)].append(box)
    return [boxes for place, boxes in places.items() if place != Place.SECONDARY and len(boxes) > 1]


def _add_siblings(context: Context, records: Sequence[Box]) -> list[Box]:
    """Add the similar elements that are beside the records or as prominent, and a featured article above them."""
    place = context.find_place(context.layout.boxes[records[0].index])
    parents = {box.parent for box in records}
    siblings = [
        box
        for box, _ in find_siblings(context.layout, records)
        if box.parent in parents
        or context.find_place(box) <= place
        or (box.tag == "article" and box.index < records[0].index)
    ]
    return sorted([*records, *siblings], key=lambda box: box.index)
