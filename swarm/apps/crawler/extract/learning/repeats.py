"""The list that example values belong to, and a selector for its records."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection, Container, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from selectolax.lexbor import LexborNode

from swarm.apps.crawler.extract.auto.lists.boxes import Box
from swarm.apps.crawler.extract.auto.lists.candidates import collect_records, group_boxes, split_by_place
from swarm.apps.crawler.extract.auto.lists.context import Context, Place
from swarm.apps.crawler.extract.auto.lists.features import describe_list
from swarm.apps.crawler.extract.auto.lists.find import Candidate
from swarm.apps.crawler.extract.html_tree import HtmlPage
from swarm.apps.crawler.extract.learning.learn import MAX_MATCHES, list_rows
from swarm.apps.crawler.extract.learning.locate import REGEX_COST, Match, Value, find_matches, query_json, walk_json
from swarm.apps.crawler.extract.learning.paths import (
    UNCERTAIN_LABEL_COST,
    describe,
    iter_ancestors,
    list_css,
    list_followers,
    list_labelled,
)
from swarm.apps.crawler.extract.page_data import PageData
from swarm.apps.crawler.extract.selectors import read_selector
from swarm.apps.crawler.extract.xml_tree import XmlPage
from swarm.errors import MalformedInput

#: Markup also repeats by chance, so a list needs two of these: a second value, this many rows, and this score.
MIN_ROWS: Final = 3
MIN_SCORE: Final = -6.0
#: An element that repeats the markup of the values more often is a section of a list, not one item.
MAX_REPEATS: Final = 2
#: For a selector that matches only other elements than the rows.
EXTRA_ROWS_COST: Final = 20.0
#: For naming descendants of the rows, and how many are named.
PARTS_COST: Final = 0.9
MAX_PARTS: Final = 3


class _List(NamedTuple):
    records: list[Box]
    #: The record with the example values, and their matches in it.
    example: Box
    matches: list[Match]
    #: The number of records that have a counterpart of each match.
    complete: int
    score: float


def find_row_selector(page: HtmlPage, data: PageData, values: Mapping[str, Value]) -> str | None:
    """Return the selector of the rows of which one has these values, or None if they describe the whole page."""
    if data.json is not None:
        return _find_json_rows(data.json, values)
    context = Context(page, data, reads_all=True)
    body = context.layout.boxes[0].element
    found = _Examples(context, [find_matches(body, value, data.base_url) for value in values.values()]).choose_list()
    if found is None or (len(values) == 1 and _is_property(page, found, next(iter(values)))):
        return None
    return _describe_rows(page, context, found)


def narrow_row_selector(
    pages: Sequence[tuple[HtmlPage | XmlPage, PageData]], *, each: str, unwanted: Collection[str]
) -> str | None:
    """Return a selector that matches nothing at the ``unwanted`` URLs, and the rows of ``each`` on the other pages."""
    trees = {data.url: page for page, data in pages if isinstance(page, HtmlPage)}
    expected = {url: set() if url in unwanted else _match(page, each) for url, page in trees.items()}
    for row in list_rows(next(iter(trees.values())), each)[:1]:
        for css, _ in sorted(_propose_selectors(row), key=lambda proposal: proposal[1]):
            if all(_match(page, css) == expected[url] for url, page in trees.items()):
                return css
    return None


class _Examples:
    """The matches of the example values in a page's layout."""

    def __init__(self, context: Context, matches: Sequence[Sequence[Match]]) -> None:
        self._context = context
        self._boxes = {box.element.mem_id: box for box in context.layout.boxes}
        self._counts = Counter(map(_get_position, context.layout.boxes))
        #: For each value, the cheapest match in each box. An empty element has no box of its own.
        self._fields = [{self._find_box(match): match for match in reversed(field)} for field in matches]

    def choose_list(self) -> _List | None:
        """Return the best list that has the values, or None if they are the subject of the page."""
        unique = list(map(self._list_unique, self._fields))
        if any(box.tag == "h1" for boxes in unique for box in boxes):
            return None
        best = max(self._list_candidates(), key=lambda one: (one.score, one.complete), default=None)
        if best is None or (len(self._fields) > 1 and best.score > MIN_SCORE):
            return best
        # The list may only mention values that the page also shows on their own.
        outside = [[box for box in boxes if not any(one.contains(box) for one in best.records)] for boxes in unique]
        return None if all(outside) else best

    def _list_unique(self, field: Mapping[Box, Match]) -> list[Box]:
        """Return the boxes whose whole text is a value, and that the page does not repeat."""
        boxes = [box for box, match in field.items() if not match.attribute and match.cost < REGEX_COST]
        boxes = [box for box in boxes if self._counts[_get_position(box)] == 1]
        return [box for box in boxes if box.tag == "h1" or self._context.find_place(box) != Place.SECONDARY]

    def _list_candidates(self) -> list[_List]:
        lists = list(self._iter_lists())
        lists = [one for one in lists if not self._context.dividers.are_sections(one.records)] or lists
        lists = [one for one in lists if one.score > MIN_SCORE] or lists
        exact = [one for one in lists if len(one.matches) > 1 and not _count_mentions(one.matches)]
        return [one for one in exact if all(other.complete <= MAX_REPEATS * one.complete for other in exact)] or lists

    def _iter_lists(self) -> Iterator[_List]:
        rarest = min(self._fields, key=len)
        parents = {outer for box in list(rarest)[-MAX_MATCHES:] for outer in box.iter_lineage()}
        textless = {box.path for box in parents if not box.size}  # as in a gallery
        for group in group_boxes(box for box in self._boxes.values() if box.size or box.path in textless):
            for part in split_by_place(self._context, group).values():
                if any(box.parent in parents for box in part) and (found := self._build_list(part)):
                    yield found

    def _build_list(self, group: Sequence[Box]) -> _List | None:
        """Return the list in a group if a record has the values, and others have elements in the same positions."""
        records = collect_records(self._context, group)
        # A later box is a record if it has those elements, however else it differs.
        members = [*self._list_later(group, records), *records]
        by_id = {box.element.mem_id: box for box in sorted(members, key=lambda box: box.index)}
        contents = {box: self._list_contents(box, by_id) for box in by_id.values()}
        examples = [(box, found) for box, inside in contents.items() if (found := self._locate_values(inside))]
        if not examples:
            return None
        example, found = min(examples, key=lambda pair: _count_mentions(pair[1]))
        positions = {_get_position(self._find_box(match)) for match in found}
        complete = [box for box, inside in contents.items() if positions <= set(map(_get_position, inside))]
        score = self._score(records, group[0])
        evidence = (len(found) > 1, len(complete) >= MIN_ROWS, score > MIN_SCORE)
        if len(complete) < 2 or sum(evidence) < 2:
            return None
        return _List([*records, *complete], example, found, len(complete), score)

    def _list_later(self, group: Sequence[Box], records: Sequence[Box]) -> list[Box]:
        return [box for box in group if records and box.index > records[0].index and box not in self._context.dividers]

    def _score(self, records: Sequence[Box], first: Box) -> float:
        is_prose = all(box.kind == "p" and not box.shape for box in records)
        if is_prose or self._context.find_place(first) == Place.SECONDARY or not all(box.size for box in records):
            return -math.inf
        return Candidate(records, describe_list(self._context, records)).score

    def _list_contents(self, record: Box, records: Container[int]) -> list[Box]:
        """Return the boxes in a record and in its followers. A second value may be in any follower of another kind."""
        contents = self._context.layout.list_inside(record)
        for follower in list_followers(record.element, records) if len(self._fields) > 1 else ():
            box = self._boxes.get(follower.mem_id)
            if box is not None and box.kind != record.kind and not record.contains(box):
                contents += self._context.layout.list_inside(box)
        return contents

    def _locate_values(self, boxes: Sequence[Box]) -> list[Match]:
        """Return the cheapest match of each value in some boxes, or nothing if one is missing."""
        found = [[field[box] for box in boxes if box in field] for field in self._fields]
        return [min(matches, key=lambda match: match.cost) for matches in found] if all(found) else []

    def _find_box(self, match: Match) -> Box:
        lineage = (self._boxes.get(node.mem_id) for node in (match.element, *iter_ancestors(match.element)))
        return next(filter(None, lineage), self._context.layout.boxes[0])


def _get_position(box: Box) -> tuple[int, str]:
    """Return what an element shares with its counterparts in other records. A tag such as ``dd`` needs no class."""
    return box.path, box.tag if box.tag in ("dt", "dd", "td") else box.kind


def _count_mentions(matches: Sequence[Match]) -> int:
    return sum(match.cost >= REGEX_COST for match in matches)


def _is_property(page: HtmlPage, found: _List, name: str) -> bool:
    """Return whether a value has a label that no other record has, as in a table of specifications."""
    row, match = found.example.element, found.matches[0]
    labels = list_labelled(match.text_node or match.element, name, row.parent if row.tag in ("dt", "dd") else row)
    certain = (xpath for xpath, cost in labels if cost < UNCERTAIN_LABEL_COST)
    return any(len(page.all(read_selector("label", xpath), "label")) == 1 for xpath in certain)


def _describe_rows(page: HtmlPage, context: Context, found: _List) -> str | None:
    """Return the cheapest selector that matches all of the records and few other elements."""
    row, wanted = found.example.element, {box.element.mem_id for box in found.records}
    allowed = wanted | {box.element.mem_id for box in _iter_alike(context, found.example, found.records[0])}
    path = " > ".join(node.tag or "*" for node in reversed([row, *iter_ancestors(row)]))
    proposals = [*_propose_selectors(row), (path, EXTRA_ROWS_COST / 2)]
    holders = _find_common_parts(page, row, wanted)
    best, best_cost = None, math.inf
    proposals.sort(key=lambda proposal: (proposal[1], len(proposal[0])))
    for css, cost in proposals:
        if cost >= best_cost or not wanted <= (matched := _match(page, css)):
            continue
        extras = matched - allowed
        parts, fewest = _choose_parts(holders, extras)
        for selector, base, others in ((css, cost, extras), (f"{css}:has({parts})", cost + PARTS_COST, fewest)):
            if (total := base + bool(others) + EXTRA_ROWS_COST * len(others) / len(matched)) < best_cost:
                best, best_cost = selector, total
    return _prefer_container(page, best, proposals, wanted, allowed) if best else None


def _propose_selectors(row: LexborNode) -> list[tuple[str, float]]:
    return [(css, cost) for css, cost in list_css(row, None) if ":nth" not in css and " + " not in css]


def _prefer_container(
    page: HtmlPage, best: str, proposals: Sequence[tuple[str, float]], wanted: set[int], allowed: set[int]
) -> str:
    """Replace a selector that names parts if another fits, because a record on a later page may lack them."""
    if ":has(" not in best:
        return best
    return next((css for css, _ in proposals if wanted <= _match(page, css) <= allowed), best)


def _iter_alike(context: Context, example: Box, first: Box) -> Iterator[Box]:
    """Yield the boxes of the example's class that continue its list in another section, or are irregular records."""
    for box in context.layout.by_kind[example.kind] if example.kind != example.tag else ():
        is_alike = box.shape == example.shape or (box.parent is example.parent and box.index > first.index)
        if is_alike and context.find_place(box) != Place.SECONDARY:
            yield box


def _choose_parts(holders: Mapping[str, set[int]], extras: set[int]) -> tuple[str, set[int]]:
    """Return the parts that the fewest extras have, and those extras. One part suffices, as a record may lack some."""
    fewest = min((extras & ids for ids in holders.values()), key=len, default=extras)
    return ", ".join([part for part, ids in holders.items() if extras & ids == fewest][:MAX_PARTS]), fewest


def _find_common_parts(page: HtmlPage, row: LexborNode, records: set[int]) -> dict[str, set[int]]:
    """Return the selectors of the parts that all records have, each with the IDs of the elements that have it."""
    inside = row.css("*")[1:MAX_MATCHES]
    parts = [one.tag or "*" for one in inside] + [describe(one)[0][0] for one in inside]
    holders = {part: _match(page, f"{row.tag}:has({part})") for part in dict.fromkeys(parts)}
    return {part: ids for part, ids in holders.items() if records <= ids}


def _match(page: HtmlPage, css: str) -> set[int]:
    try:
        return {element.mem_id for element in list_rows(page, css)}
    except MalformedInput:  # a tag name that is not valid in CSS
        return set()


def _find_json_rows(document: object, values: Mapping[str, Value]) -> str | None:
    for path, _, items in walk_json(document):
        if isinstance(items, list) and any(
            isinstance(item, dict) and all(any(query_json(item, value)) for value in values.values()) for item in items
        ):
            return f"json:{path}"
    return None
