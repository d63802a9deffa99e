"""The main list of repeated records on a page, such as products, posts or search results.

Every group of repeated elements is a candidate. A linear model scores the largest ones by their records and their
surroundings, and the best is the page's list if its score is positive. ``scripts/dev/train_lists`` fits the weights.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from swarm.apps.crawler.extract.auto.lists.boxes import Box, Layout
from swarm.apps.crawler.extract.auto.lists.candidates import collect_records, group_boxes, split_by_place, take_sample
from swarm.apps.crawler.extract.auto.lists.columns import find_shared_texts, read_columns
from swarm.apps.crawler.extract.auto.lists.context import Context, Place
from swarm.apps.crawler.extract.auto.lists.features import MAX_RELATED, describe_list
from swarm.apps.crawler.extract.auto.lists.links import find_own_links
from swarm.apps.crawler.extract.auto.lists.lone import find_lone_record
from swarm.apps.crawler.extract.auto.lists.messages import find_messages
from swarm.apps.crawler.extract.auto.lists.pattern import Pattern
from swarm.apps.crawler.extract.auto.page_types import AutoRow
from swarm.apps.crawler.extract.html_tree import HtmlPage
from swarm.apps.crawler.extract.page_data import PageData
from swarm.apps.crawler.extract.xml_tree import XmlPage

#: Only this many groups are scored: those with the most text, of which a record counts up to ``FULL_RECORD_SIZE``.
MAX_CANDIDATES: Final = 10
FULL_RECORD_SIZE: Final = 150
#: Once a list is found, groups with less than this share of its text are not scored.
MIN_SHARE: Final = 0.3
#: The score that suffices if a page number suggests a list.
MIN_NUMBERED_SCORE: Final = -3.0
#: A directory, such as category tiles or annotated links, has plain records and often a long introduction.
MIN_DIRECTORY_SCORE: Final = -1.0
#: Its records are built alike and fill a part of the page. These are the least values of their features.
_DIRECTORY: Final = {"own_link": 1, "similarity": 0.9, "box_share": 1 / 3}
#: Records with a linked title and this share of prose are preferred to a menu, however long that is.
MIN_SUMMARY_SHARE: Final = 0.5
MENU_SAMPLE_SIZE: Final = 5
_COUNT: Final = re.compile(r"[(\[]?\d+[)\]]?|[()\[\]]")
WEIGHTS_PATH: Final = Path(__file__).with_name("weights.json")
_WEIGHTS: Final[Mapping[str, float]] = json.loads(WEIGHTS_PATH.read_bytes())["weights"]


class Candidate(NamedTuple):
    records: Sequence[Box]
    features: Mapping[str, float]

    @property
    def score(self) -> float:
        return sum(_WEIGHTS[name] * value for name, value in self.features.items())


def find_records(page: HtmlPage, data: PageData, *, pattern: str = "") -> list[AutoRow]:
    """Return the records of a page's main list, or none if the page is not a list.

    ``pattern`` is the result of ``learn_pattern`` for an earlier page of the same list.
    """
    context = Context(page, data)
    layout, records = context.layout, _choose_records(context, data)
    if pattern:
        records = _apply_pattern(context, records, Pattern.parse(pattern))
    shared = find_shared_texts(layout, records)
    links = find_own_links(layout, records)
    messages = find_messages(layout, records, [link.box for link in links])
    return [
        AutoRow(
            read_columns(
                layout,
                record,
                link,
                base_url=data.base_url,
                encoding=data.encoding,
                language=context.language,
                numbers=data.numbers,
                is_button=is_button,
                shared=shared,
                divider=context.dividers.find_caption(record),
                message=messages.get(record, ""),
            ),
            record.element,
            unreadable=data.numbers.finish_row(),
        )
        for record, (link, is_button) in zip(records, links, strict=True)
    ]


def learn_pattern(pages: Sequence[tuple[HtmlPage | XmlPage, PageData]]) -> str:
    """Describe the markup of the first page's records. Return "" if it has fewer than two."""
    page, data = pages[0]
    if not isinstance(page, HtmlPage):
        return ""
    context = Context(page, data)
    records = _choose_records(context, data)
    return Pattern.learn(context.layout, records).format() if len(records) > 1 else ""


def _apply_pattern(context: Context, records: Sequence[Box], pattern: Pattern) -> Sequence[Box]:
    """Return the records with the markup of earlier pages, unless the page's own choice includes them."""
    matched = pattern.match(context.layout, context.dividers)
    # A box of recommendations may have the same markup.
    places = {box: context.find_place(context.layout.boxes[box.index]) for box in matched}
    matched = [box for box in matched if places[box] != Place.SECONDARY] or matched
    if not matched:  # the list has ended, or its first page has a layout of its own
        return [] if _is_menu(context.layout, records) else records
    is_included = {box.index for box in matched} <= {box.index for box in records}
    return records if is_included and len(records) > 1 else matched


def _choose_records(context: Context, data: PageData) -> Sequence[Box]:
    candidates = sorted(iter_candidates(context), key=lambda candidate: -candidate.score)
    if not candidates or candidates[0].score <= _require_score(context, candidates[0]):
        lone = find_lone_record(context, data)
        return [lone] if lone else []
    best = candidates[0].records
    if not _is_menu(context.layout, best):
        return best
    for other in candidates[1:]:
        if _has_summaries(other) and other.score > _require_score(context, other):
            return other.records
    lone = find_lone_record(context, data) if context.is_numbered else None
    return [lone] if lone else best


def _is_menu(layout: Layout, records: Sequence[Box]) -> bool:
    """Return whether records are only links, perhaps with counts, like the categories in a sidebar."""
    for record in take_sample(records, MENU_SAMPLE_SIZE):
        texts = [text for text in layout.list_texts(record) if not _COUNT.fullmatch(text)]
        boxes = layout.list_inside(record)
        if len(texts) > 1 or not any(box.href for box in boxes) or any(box.is_title for box in boxes):
            return False
    return True


def _has_summaries(candidate: Candidate) -> bool:
    return candidate.features["linked_prose"] > MIN_SUMMARY_SHARE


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
    groups = group_boxes(box for box in context.layout.boxes if box.size)
    for group in sorted(groups, key=_measure, reverse=True):
        if len(seen) >= MAX_CANDIDATES or _measure(group) < min_size:
            return
        for place, part in split_by_place(context, group).items():
            if place == Place.SECONDARY or not (records := collect_records(context, part)):
                continue
            if context.dividers.are_sections(records):
                continue
            if (indexes := tuple(box.index for box in records)) not in seen:
                seen.add(indexes)
                candidate = Candidate(records, describe_list(context, records))
                yield candidate
                if candidate.score > 0 and not _is_menu(context.layout, records):
                    min_size = max(min_size, min_share * _measure(part))


def _measure(group: Sequence[Box]) -> int:
    return sum([box.size if box.size < FULL_RECORD_SIZE else FULL_RECORD_SIZE for box in group])
